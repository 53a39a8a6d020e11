package cmdline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/internal/util/textutil"
)

// Origin says where a setting's value came from.
type Origin string

// These are the origins of a value, in order of precedence.
const (
	FromFlag    Origin = "flag"
	FromEnv     Origin = "environment"
	FromFile    Origin = "file"
	FromDefault Origin = "default"
)

// Setting is the value of one flag, as text.
type Setting struct {
	Name, Value string
	Origin      Origin
	Where       string // how errors name the source: the flag, the variable, or file:line

	// parts are the pieces from which Value was joined. There is one for each use of the flag on
	// the command line, or for each item of a list in the file.
	parts      []string
	isYAMLList bool
	overridden []string // values on the command line that a later one replaced
}

// Settings are the resolved flags and arguments of one command. Each flag takes its value from the
// first of these that has one: the command line, the environment, the configuration file, and the
// default.
//
// The values are kept as text. Methods such as Number, Duration and On parse them. These methods
// return no error, but record it, so that one run reports all mistakes. So a command reads all its
// settings first, and then calls Err.
type Settings struct {
	// Command is the command's path, like "kv put".
	Command string
	// Args are the arguments, as many as the command's ArgsUsage names.
	Args []string
	// All has a setting for each flag of the command, in the order in which they are declared.
	All []Setting

	errs    []error
	context *cli.Context // kept for Reload
}

// Text declares a flag that takes a value. The argument value is its default. Whatever its type,
// the value is read as text and parsed by Settings, so that errors look the same for flags,
// variables and files. usage is the help text, with the value's placeholder in backquotes. If the
// placeholder has a comma, like `ID[,ID]`, the flag is a list, and repeating it adds items.
func Text(name, value, usage string) cli.Flag {
	f := &cli.StringFlag{Name: name, Value: value, Usage: usage + " [$" + EnvName(name) + "]"}
	if name == "output" {
		f.Aliases = []string{"o"}
	} else if name == "filename" {
		f.Aliases = []string{"f"}
	}
	return f
}

// Toggle declares a flag without a value. Its help text names the environment variable that also
// sets it, unless the flag is in the list dangerous. Such a flag overrides a safety check or gives
// up data, and the environment cannot turn it on.
func Toggle(name, usage string) cli.Flag {
	if !slices.Contains(dangerous, name) {
		usage += " [$" + EnvName(name) + "]"
	}
	return &cli.BoolFlag{Name: name, Usage: usage, DisableDefaultText: true}
}

// ConfigFlag declares --config, for the commands that can read their settings from a file.
func ConfigFlag() cli.Flag {
	return Text("config", "", "YAML `FILE` with any of these flags as keys")
}

// Action makes fn the action of a command. Before fn runs, the settings are resolved and the
// arguments are counted against ArgsUsage. An error of fn is returned as a *RunError.
func Action(fn func(ctx context.Context, s *Settings) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		s, err := resolve(c)
		if err != nil {
			return err
		}
		if s.Command != "serve" { // serve writes the warnings to its log instead.
			for _, warning := range s.Warnings() {
				s.Warn(warning)
			}
		}
		if err := fn(c.Context, s); err != nil {
			return &RunError{error: err, Settings: s}
		}
		return nil
	}
}

// RunError is a command's error together with its resolved settings.
type RunError struct {
	error
	Settings *Settings
}

// Unwrap returns the command's error.
func (e *RunError) Unwrap() error { return e.error }

// resolve checks the arguments, and finds and checks the value of each flag of the command.
func resolve(c *cli.Context) (*Settings, error) {
	s := &Settings{
		Command: strings.TrimPrefix(c.Command.HelpName, "flotilla "),
		Args:    c.Args().Slice(),
		context: c,
	}
	if err := checkArgs(s.Command, c.Command.ArgsUsage, s.Args); err != nil {
		return nil, err
	}

	// given has the values of the flags on the command line. Run, the package's entry point, parses
	// those itself instead of leaving it to urfave/cli, and passes them in the context.
	given, _ := c.Context.Value(typedFlagsKey{}).(typedFlags)
	var file configFile
	if f := flagNamed(c.Command.Flags, "config"); f != nil {
		path := valueOf(c, f, given, nil).Value
		// overridden reports whether the command line or the environment sets f, so that its value
		// in the file does not count.
		overridden := func(f cli.Flag) bool {
			return valueOf(c, f, given, nil).Origin != FromDefault
		}
		var err error
		file, err = readConfigFile(path, c.Command.Flags, overridden)
		if err != nil {
			return nil, err
		}
	}

	for _, f := range c.Command.Flags {
		if f.Names()[0] != "help" {
			x := valueOf(c, f, given, file)
			s.check(f, x)
			s.All = append(s.All, x)
		}
	}
	if err := s.Err(); err != nil {
		return nil, err
	}
	return s, nil
}

// valueOf returns the setting of f from the first source that has one: the command line, the
// environment, the file, or the default.
func valueOf(c *cli.Context, f cli.Flag, given typedFlags, file configFile) Setting {
	name := f.Names()[0]
	if values := given[name]; len(values) > 0 {
		value, overridden := combine(f, values)
		return Setting{
			Name:       name,
			Value:      value,
			Origin:     FromFlag,
			Where:      "--" + name,
			parts:      values,
			overridden: overridden,
		}
	}

	if v := os.Getenv(EnvName(name)); v != "" {
		return Setting{
			Name:   name,
			Value:  v,
			Origin: FromEnv,
			Where:  EnvName(name),
			parts:  []string{v},
		}
	}

	if x, ok := file[name]; ok {
		return x
	}
	return Setting{
		Name:   name,
		Value:  fmt.Sprint(c.Value(name)),
		Origin: FromDefault,
		Where:  "--" + name,
	}
}

// checkArgs counts args against a usage like "KEY VALUE". A word in brackets is optional, and a
// last word that ends in "..." may be repeated. An optional argument must not be blank, because a
// command without it often acts on everything.
func checkArgs(command, usage string, args []string) error {
	words := strings.Fields(usage)
	call := strings.TrimSpace("flotilla " + command + " " + usage)
	switch {
	case len(args) < len(words) && !strings.HasPrefix(words[len(args)], "["):
		// Usagef takes the hint, and returns a function that formats the error.
		return Usagef("usage: %s", call)("%s is missing", strings.TrimSuffix(words[len(args)], "..."))
	case len(args) > len(words) && !strings.HasSuffix(strings.TrimSuffix(usage, "]"), "..."):
		return Usagef("usage: %s", call)("unexpected argument %q", args[len(words)])
	}
	for i, arg := range args {
		if word := words[min(i, len(words)-1)]; strings.HasPrefix(word, "[") && strings.TrimSpace(arg) == "" {
			return Usagef("usage: %s", call)("%s is blank: give a value, or leave it out", strings.Trim(word, "[.]"))
		}
	}
	return nil
}

// Reload resolves the settings a second time, which reads the configuration file again.
func (s *Settings) Reload() (*Settings, error) { return resolve(s.context) }

// Find returns the setting of a flag. It panics if the command has no such flag.
func (s *Settings) Find(name string) Setting {
	i := slices.IndexFunc(s.All, func(x Setting) bool { return x.Name == name })
	if i < 0 {
		panic("flag " + name + " is not declared by " + s.Command)
	}
	return s.All[i]
}

// Refuse records an error that belongs to no single flag, such as a wrong argument.
func (s *Settings) Refuse(format string, args ...any) {
	s.errs = append(s.errs, fmt.Errorf(format, args...))
}

// Warn writes a warning about a setting to stderr.
func (s *Settings) Warn(text string) { fmt.Fprintln(s.context.App.ErrWriter, "flotilla:", text) }

// Warnings describes the input that the command ignores: overridden values of flags, and variables
// that no command reads.
func (s *Settings) Warnings() []string {
	// Only these two commands read a node's configuration. They also warn if the environment has
	// variables that would configure an etcd.
	ofNode := s.Command == "serve" || s.Command == "config print"
	warnings := strayVariableWarnings(s.context.App, os.Environ(), ofNode)
	if ofNode {
		warnings = append(warnings, etcdVariableWarnings(os.Environ())...)
	}
	for _, x := range s.All {
		for _, value := range x.overridden {
			warnings = append(warnings, fmt.Sprintf("%s is given more than once: %q is ignored, and %q is used",
				x.Where, value, x.Value))
		}
	}
	return warnings
}

// IsRepeated reports whether a later value of the flag name has overridden an earlier one.
func (s *Settings) IsRepeated(name string) bool { return len(s.Find(name).overridden) > 0 }

// Invalid records that x is wrong. The message begins with where x came from.
func (s *Settings) Invalid(x Setting, format string, args ...any) {
	problem := fmt.Sprintf(format, args...)
	if s.isMisplacedList(x) {
		problem += "; it takes one value, and not a list"
	}
	s.errs = append(s.errs, fmt.Errorf("%s: %s", x.Where, problem))
}

// Given reports whether name was set by a flag, the environment or the file.
func (s *Settings) Given(name string) bool { return s.Find(name).Origin != FromDefault }

// FromEnvOrFile reports whether the command has the setting name and took it from the environment
// or the file.
func (s *Settings) FromEnvOrFile(name string) bool {
	return slices.ContainsFunc(s.All, func(x Setting) bool {
		return x.Name == name && (x.Origin == FromEnv || x.Origin == FromFile)
	})
}

// Text returns the value of a flag, unparsed.
func (s *Settings) Text(name string) string { return s.Find(name).Value }

// On returns the value of a toggle. It is an error if a dangerous toggle is turned on by the
// environment, or by a configuration file that the environment names (Inherited).
func (s *Settings) On(name string) bool {
	x := s.Find(name)
	v, ok := textutil.ParseBool(x.Value)
	if !ok {
		s.Invalid(x, "%q is neither true nor false", x.Value)
	}
	if v && slices.Contains(dangerous, name) && s.Inherited(x) {
		s.Invalid(x, "--%s is dangerous and is not taken from the environment: unset it there, and give the flag if you mean it",
			name)
		return false
	}
	return v
}

// Default returns the default of a flag.
func (s *Settings) Default(name string) string {
	return describeFlag(flagNamed(s.context.Command.Flags, name)).defaultValue
}

// Number returns the value of a flag, which must be a whole number within [lo, hi]. If the value is
// empty, it takes the flag's default. If that is empty too, it returns 0.
func (s *Settings) Number(name string, lo, hi uint64) uint64 {
	x := s.Find(name)
	x.Value = cmp.Or(x.Value, s.Default(name))
	if x.Value == "" {
		return 0
	}
	v, err := strconv.ParseUint(strings.TrimSpace(x.Value), 10, 64)
	if err != nil || v < lo || v > hi {
		s.Invalid(x, "%q is not a whole number from %d to %d", x.Value, lo, hi)
	}
	return v
}

// Duration returns the value of a flag, which must be a duration within [lo, hi].
func (s *Settings) Duration(name string, lo, hi time.Duration) time.Duration {
	x := s.Find(name)
	v, ok := textutil.ParseDuration(x.Value)
	if err := textutil.CheckDurationUnit(x.Value); err != nil {
		s.Invalid(x, "%q: %v", x.Value, err)
	} else if !ok || v < lo || v > hi {
		s.Invalid(x, "%q is not a duration from %s to %s",
			x.Value, textutil.FormatDuration(lo), textutil.FormatDuration(hi))
	}
	return v
}

// OneOf returns the value of a flag, which must be one of words.
func (s *Settings) OneOf(name string, words ...string) string {
	x := s.Find(name)
	if !slices.Contains(words, x.Value) {
		s.Invalid(x, "%q is not one of %s", x.Value, strings.Join(words, ", "))
	}
	return x.Value
}

// Err returns every error found so far, joined, as a usage error.
func (s *Settings) Err() error {
	if len(s.errs) == 0 {
		return nil
	}
	return &UsageError{Err: errors.Join(s.errs...), Hint: "see: flotilla " + s.Command + " --help"}
}

// Argument parses the argument at index at as a number from lo to hi. what names it in the error.
func (s *Settings) Argument(at int, what string, lo, hi uint64) uint64 {
	n, err := strconv.ParseUint(s.Args[at], 10, 64)
	if err != nil || n < lo || n > hi {
		s.errs = append(s.errs, fmt.Errorf("%q is no %s: want a number from %d to %d", s.Args[at], what, lo, hi))
	}
	return n
}
