package cmdline

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/urfave/cli/v2"
)

// This file handles the flags that take a list. Such a flag may be given several times, and each
// value may have several items. combine joins the values when the command line is read. The command
// then gets the list from Settings.Items, or from Settings.Paths if the items are files or
// directories. Paths need their own rules, because a path may itself contain spaces.

// isList reports whether f takes a list. That is so if its placeholder, the word for its value in
// the help, has a comma, like HOST[,HOST]. Deciding by the placeholder keeps the help and the
// parser in agreement.
func isList(f cli.Flag) bool { return strings.Contains(describeFlag(f).placeholder, ",") }

// isPath reports whether the placeholder of f names files or directories.
func isPath(f cli.Flag) bool { return pathCompletion(describeFlag(f).placeholder) != nil }

// isMisplacedList reports whether x is written as a list, although its flag takes one value. A
// comma in a path says nothing, since it may belong to the name.
func (s *Settings) isMisplacedList(x Setting) bool {
	if s.context == nil || !strings.Contains(x.Value, ",") {
		return false
	}
	f := flagNamed(s.context.Command.Flags, x.Name)
	return f != nil && !isList(f) && !isPath(f)
}

// SplitList splits text into items at commas and white space.
func SplitList(text string) []string { return strings.FieldsFunc(text, isSeparator) }

func isSeparator(r rune) bool { return r == ',' || unicode.IsSpace(r) }

// combine merges the values of a flag that was given one or more times. It also returns the values
// that were overridden.
//   - If the flag is not a list, the last value wins, because scripts put their defaults first.
//   - Lists are concatenated. Among items of the form KEY=VALUE, the last one for each key wins.
func combine(f cli.Flag, values []string) (value string, overridden []string) {
	last := values[len(values)-1]
	if len(values) == 1 || !isList(f) {
		// All values that differ from the last one are overridden.
		return last, slices.DeleteFunc(slices.Clone(values), func(v string) bool {
			return v == last
		})
	}
	// A path may contain spaces and "=", so do not split it here. Settings.Paths does that.
	if isPath(f) {
		return strings.Join(values, ","), nil
	}

	all, overridden := mergeLists(values)
	if len(all) == 0 { // There are only separators. Keep them, so that Items refuses the value.
		return strings.Join(values, ""), nil
	}
	return strings.Join(all, ","), overridden
}

// mergeLists concatenates the items of several lists. An item replaces the items of earlier lists
// that it repeats, or whose key it sets to another value. For example, "a=1,b" and "a=2,b" are
// merged into a=2 and b, and a=1 is overridden.
func mergeLists(lists []string) (merged, overridden []string) {
	for _, list := range lists {
		items := SplitList(list)
		for _, item := range items {
			var kept []string
			for _, earlier := range merged {
				if overrides(item, earlier) {
					overridden = append(overridden, earlier)
				} else if earlier != item {
					kept = append(kept, earlier)
				}
			}
			merged = kept
		}
		merged = append(merged, items...)
	}
	return merged, overridden
}

// overrides reports whether item gives another value to the key of the item earlier.
func overrides(item, earlier string) bool {
	key, _, _ := strings.Cut(item, "=")
	return earlier != item && strings.HasPrefix(earlier, key+"=")
}

// mustBeList panics unless the flag is declared as a list of the expected kind. That is a list of
// paths if ofPaths is true, and a list of other items if it is false.
func (s *Settings) mustBeList(name string, ofPaths bool) {
	if f := flagNamed(s.context.Command.Flags, name); !isList(f) || isPath(f) != ofPaths {
		panic(fmt.Sprintf("flag %s of %s: Items needs a placeholder like ID[,ID], and Paths one like FILE[,FILE]",
			name, s.Command))
	}
}

// Items returns the items of the list x, which are separated by commas or white space. If the value
// consists only of separators, Items records an error in s. Such a value is probably a mistake: a
// script's "$A,$B" yields it if both variables are unset.
func (s *Settings) Items(x Setting) []string {
	s.mustBeList(x.Name, false)
	list := SplitList(x.Value)
	if len(list) == 0 && x.Value != "" {
		s.Invalid(x, "%q is an empty list", x.Value)
	}
	return list
}

// Paths returns the files or directories that the named flag lists. A blank item is returned as "".
// A blank last item, as after a trailing comma, is dropped.
func (s *Settings) Paths(name string) []string {
	s.mustBeList(name, true)
	paths := s.Find(name).paths()
	if n := len(paths); n > 0 && paths[n-1] == "" {
		return paths[:n-1]
	}
	return paths
}

// paths splits x at its commas, and drops the spaces after them. The items of a YAML list stay
// whole, which is the way to name a path with a comma.
func (x Setting) paths() []string {
	if x.isYAMLList || len(x.parts) == 0 {
		return x.parts
	}
	paths := strings.Split(x.Value, ",")
	for i := 1; i < len(paths); i++ {
		paths[i] = strings.TrimLeft(paths[i], " ")
	}
	return paths
}
