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
// directories. Paths need their own rules, because a path may itself contain commas and spaces.

// isList reports whether f takes a list. That is so if its placeholder, the word for its value in
// the help, has a comma, like HOST[,HOST]. Deciding by the placeholder keeps the help and the
// parser in agreement.
func isList(f cli.Flag) bool { return strings.Contains(describeFlag(f).placeholder, ",") }

// isPath reports whether the placeholder of f names files or directories.
func isPath(f cli.Flag) bool { return pathCompletion(describeFlag(f).placeholder) != nil }

// SplitList splits text into items at commas and white space.
func SplitList(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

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
	// A path may contain commas and spaces, so do not split it here. Settings.Paths splits
	// it later.
	if isPath(f) {
		return strings.Join(values, ","), nil
	}

	var all []string
	for _, v := range values {
		items := SplitList(v)
		for _, item := range items {
			// Remove the earlier items that this one repeats, or whose key it sets to
			// another value.
			key, _, _ := strings.Cut(item, "=")
			all = slices.DeleteFunc(all, func(earlier string) bool {
				replaced := earlier != item && strings.HasPrefix(earlier, key+"=")
				if replaced {
					overridden = append(overridden, earlier)
				}
				return replaced || earlier == item
			})
		}
		all = append(all, items...)
	}

	if len(all) == 0 { // There are only separators. Keep them, so that Items refuses the value.
		return strings.Join(values, ""), nil
	}
	return strings.Join(all, ","), overridden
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

// Paths returns the files or directories that the named flag lists. The flag must be for paths that
// are read, since splitPaths relies on their existence. A blank item is returned as "". A blank
// last item, as after a trailing comma, is dropped.
func (s *Settings) Paths(name string) (paths []string) {
	s.mustBeList(name, true)
	// parts are the values as they were given, before combine joined them.
	for _, part := range s.Find(name).parts {
		paths = append(paths, splitPaths(part)...)
	}
	if n := len(paths); n > 0 && paths[n-1] == "" {
		return paths[:n-1]
	}
	return paths
}

// maxCommas is the most commas that splitPaths allows inside one path of a list. It bounds the work
// for a long list.
const maxCommas = 8

// splitPaths returns the paths in text. Commas and spaces may separate paths or belong to one, so
// the file system decides: the longest path that exists wins. For example, "a,b,c" is the two paths
// "a,b" and "c" if a file "a,b" exists. If none of the paths exists, text stays whole, so that a
// later error names what the user typed.
func splitPaths(text string) (paths []string) {
	if exists(text) {
		return []string{text}
	}
	for pieces := strings.Split(text, ","); len(pieces) > 0; {
		// Find the most pieces that, joined by commas, name a path that exists. Take one piece if
		// none do.
		n := min(len(pieces), maxCommas+1)
		for n > 1 && !exists(strings.TrimSpace(strings.Join(pieces[:n], ","))) {
			n--
		}
		path := strings.Join(pieces[:n], ",")
		// Choose among three readings, in the order of the cases:
		//   1. The path exists as it is written.
		//   2. The path is one item with white space around it. This is also the fallback if it is
		//      blank, or if one of its words does not exist.
		//   3. The path is several existing paths, separated by white space.
		switch trimmed, words := strings.TrimSpace(path), strings.Fields(path); {
		case exists(path):
			paths = append(paths, path)
		case trimmed == "" || exists(trimmed) || slices.ContainsFunc(words, func(w string) bool { return !exists(w) }):
			paths = append(paths, trimmed)
		default:
			paths = append(paths, words...)
		}
		pieces = pieces[n:]
	}

	if !slices.ContainsFunc(paths, exists) {
		return []string{text}
	}
	return paths
}
