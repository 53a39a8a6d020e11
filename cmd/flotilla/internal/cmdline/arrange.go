package cmdline

import (
	"context"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/internal/util/textutil"
)

// Invocation is a parsed command line: the command, its flags and its arguments.
//
// People mix flags and arguments in any order, which the library urfave/cli does not allow. So the
// line is rearranged before urfave/cli sees it:
//
//  1. findCommand follows the first words down the tree of commands.
//  2. separate splits the remaining words into flags and arguments.
//  3. Run gives urfave/cli only the command and the arguments. The flags reach the command through
//     the context.
//
// For example, "flotilla kv put a --timeout 5s b" becomes "flotilla kv put -- a b", with the flag
// timeout set apart.
type Invocation struct {
	app *cli.App
	// cliArgs is the line for urfave/cli: the program, the command's path, "--" and the arguments.
	cliArgs []string
	cmd     *cli.Command
	// original is the command line as the user typed it.
	original []string
	// help is set if the line asks for the help of cmd.
	help bool
	// flags has the flags that were taken out of the line. They bypass urfave/cli, which would keep
	// only the last value of each.
	flags typedFlags
}

// typedFlags has the values of the flags that the user has typed, by name, in the order in which
// they were given.
type typedFlags map[string][]string

// typedFlagsKey is the context key of typedFlags.
type typedFlagsKey struct{}

// Run executes the command line args, which begins with the program's name. The Invocation is valid
// after an error too, so that the caller can find out in which format to print the error.
func Run(ctx context.Context, app *cli.App, args []string) (Invocation, error) {
	inv, err := arrange(app, args)
	if err != nil {
		return inv, err
	}
	if inv.help {
		_, err = io.WriteString(app.Writer, helpText(app, inv.path(), inv.cmd, slices.Contains(args, helpAllFlag)))
		return inv, err
	}
	return inv, app.RunContext(context.WithValue(ctx, typedFlagsKey{}, inv.flags), inv.cliArgs)
}

// HasFlag reports whether the line names a command that has this flag.
func (v Invocation) HasFlag(name string) bool {
	return v.cmd != nil && flagNamed(v.cmd.Flags, name) != nil
}

// RawValue returns a flag's value from the command line, or else from the environment. It works
// even if the command line is invalid. The last occurrence of the flag wins. The flag "output" is
// also found in its short form, -o.
func (v Invocation) RawValue(name string) string {
	value := os.Getenv(EnvName(name))
	for i, arg := range v.original {
		if arg == "--" {
			break
		}
		flag, inline, hasValue := cutFlag(arg)
		matches := flag == name || (name == "output" && flag == "o")
		if !looksLikeFlag(arg) || !matches {
			continue
		}
		if !hasValue && i+1 < len(v.original) {
			inline = v.original[i+1]
		}
		value = inline
	}
	return value
}

// arrange finds the command in args, checks that its flags exist, and sets them apart from its
// arguments. Everything after "--" is an argument.
func arrange(app *cli.App, args []string) (Invocation, error) {
	words := args[1:]
	if len(words) > 0 && isVersionFlag(words[0]) {
		words = append([]string{"version"}, words[1:]...)
	}

	r := findCommand(app, words)
	// args[:1:1] is the program's name, without capacity, so that append does not overwrite args.
	inv := Invocation{app: app, cliArgs: append(args[:1:1], r.path...), cmd: r.cmd, original: args}
	// A command that has an action of its own runs, even if it also has subcommands.
	if !r.hasAction() || r.help {
		switch {
		case r.hasUnknownCommand():
			return inv, inv.unknownCommand(r.subcommands, r.rest)
		case r.help || r.cmd == nil:
			inv.help = true
			return inv, nil
		case len(r.subcommands) > 0:
			return inv, inv.usageError("%s needs a subcommand: one of %s",
				inv.cmd.Name, joinedNames(r.subcommands))
		}
	}
	// Otherwise urfave/cli would take the arguments "h" and "help" for a subcommand.
	inv.cmd.HideHelpCommand = true
	return inv.separate(r.rest)
}

// commandMatch is the result of following the words of a command line down the tree of commands.
// path has the words that named commands, and rest has the remaining words.
type commandMatch struct {
	path        []string
	cmd         *cli.Command   // nil if path is empty
	subcommands []*cli.Command // the subcommands of cmd, or the top-level commands
	rest        []string
	help        bool // "help" or a help flag stood in the place of a command
}

// hasAction reports whether the words name a command that can be run.
func (r commandMatch) hasAction() bool { return r.cmd != nil && r.cmd.Action != nil }

// hasUnknownCommand reports whether a subcommand was expected, but the next word names none. A flag
// after "help", as in "flotilla help -o json", does not count as such a word.
func (r commandMatch) hasUnknownCommand() bool {
	if len(r.subcommands) == 0 || len(r.rest) == 0 {
		return false
	}
	flagAfterHelp := r.help && strings.HasPrefix(r.rest[0], "-")
	return !flagAfterHelp
}

// findCommand follows words as long as they name commands.
func findCommand(app *cli.App, words []string) commandMatch {
	r := commandMatch{subcommands: app.Commands, rest: words}
	for ; len(r.rest) > 0 && len(r.subcommands) > 0; r.rest = r.rest[1:] {
		word := r.rest[0]
		if word == "help" || isHelpFlag(word) {
			r.help = true
			continue
		}
		i := slices.IndexFunc(r.subcommands, func(c *cli.Command) bool { return c.HasName(word) })
		if i < 0 {
			break
		}
		r.cmd = r.subcommands[i]
		r.path = append(r.path, word)
		r.subcommands = r.cmd.Subcommands
	}
	return r
}

// EachCommand calls visit for every visible command that has an action. path is like "kv put".
func EachCommand(commands []*cli.Command, visit func(path string, c *cli.Command)) {
	for _, c := range visible(commands) {
		if c.Action != nil {
			visit(c.Name, c)
		}
		EachCommand(c.Subcommands, func(path string, sub *cli.Command) {
			visit(c.Name+" "+path, sub)
		})
	}
}

// visible leaves out hidden commands, and the help command that urfave/cli adds while it runs.
func visible(commands []*cli.Command) []*cli.Command {
	return slices.DeleteFunc(slices.Clone(commands), func(c *cli.Command) bool {
		return c.Hidden || c.Name == "help"
	})
}

// separate sorts the words after the command into flags and arguments.
func (v Invocation) separate(rest []string) (Invocation, error) {
	var positional []string
	v.flags = typedFlags{}
	for i := 0; i < len(rest); i++ {
		arg := rest[i]
		if arg == "--" {
			positional = append(positional, rest[i+1:]...)
			break
		}
		if v.asksForHelp(arg) {
			v.help = true
			return v, nil
		}
		if !looksLikeFlag(arg) {
			positional = append(positional, arg)
			continue
		}

		name, value, hasValue := cutFlag(arg)
		f := flagNamed(v.cmd.Flags, name)
		if f == nil {
			return v, v.unknownFlag(rest[i:])
		}

		_, isToggle := f.(*cli.BoolFlag)
		switch {
		case isToggle && !hasValue: // --toggle
			value = "true"
		case isToggle: // --toggle=VALUE
			on, valid := textutil.ParseBool(value)
			if !valid {
				return v, v.usageError("--%s: %q is neither true nor false", name, value)
			}
			value = strconv.FormatBool(on)
		case !hasValue: // --flag VALUE
			i++
			if i == len(rest) {
				return v, v.usageError("flag %s needs a value", arg)
			}
			value = rest[i]
		}
		v.flags[f.Names()[0]] = append(v.flags[f.Names()[0]], value)
	}
	v.cliArgs = append(append(v.cliArgs, "--"), positional...)
	return v, nil
}

// asksForHelp reports whether arg asks for the help of the command. The bare words "help" and "h"
// do so only if the command takes no arguments.
func (v Invocation) asksForHelp(arg string) bool {
	takesArguments := v.cmd.ArgsUsage != ""
	return isHelpFlag(arg) || (!takesArguments && (arg == "help" || arg == "h"))
}

// usageError returns an error with a hint that points to the help of the command.
func (v Invocation) usageError(format string, args ...any) error {
	errorf := Usagef("see: flotilla %s --help", v.path())
	return errorf(format, args...)
}

// looksLikeFlag reports whether arg begins with a dash. A dash by itself is an argument.
func looksLikeFlag(arg string) bool { return len(arg) >= 2 && arg[0] == '-' }

// path returns the words that name the command, such as "kv put". It is valid only until separate
// has appended the arguments to v.cliArgs.
func (v Invocation) path() string { return strings.Join(v.cliArgs[1:], " ") }

// cutFlag takes an argument like --name=value apart.
func cutFlag(arg string) (name, value string, hasValue bool) {
	return strings.Cut(strings.TrimLeft(arg, "-"), "=")
}

func isHelpFlag(arg string) bool {
	return arg == "--help" || arg == "-help" || arg == "-h" || arg == helpAllFlag
}

func isVersionFlag(arg string) bool {
	return arg == "--version" || arg == "-version" || arg == "-v"
}

// joinedNames returns the names of the visible commands, separated by commas.
func joinedNames(commands []*cli.Command) string {
	var list []string
	for _, c := range visible(commands) {
		list = append(list, c.Name)
	}
	return strings.Join(list, ", ")
}

func flagNames(flags []cli.Flag) []string {
	var list []string
	for _, f := range flags {
		list = append(list, f.Names()[0])
	}
	return list
}

func flagNamed(flags []cli.Flag, name string) cli.Flag {
	i := slices.IndexFunc(flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), name) })
	if i < 0 {
		return nil
	}
	return flags[i]
}
