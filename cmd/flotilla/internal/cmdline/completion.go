package cmdline

import (
	"context"
	"embed"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// completionScripts has a script for each shell. At each Tab, a script runs the hidden command
// "flotilla __complete" with the words typed so far, and offers the lines that it prints (the
// candidates). So an installed script fits every version.
//
//go:embed completion
var completionScripts embed.FS

// CompletionCommand returns the command "completion", which prints the script for a shell. The
// scripts work only if the program also has CandidatesCommand.
func CompletionCommand() *cli.Command {
	script := func(name, load string) *cli.Command {
		return &cli.Command{
			Name:  name,
			Usage: "print the completion script for " + name + "; load it with: " + load,
			Action: Action(func(_ context.Context, s *Settings) error {
				raw, err := completionScripts.ReadFile("completion/" + name)
				if err == nil {
					_, err = s.context.App.Writer.Write(raw)
				}
				return err
			}),
		}
	}
	return &cli.Command{
		Name: "completion", Usage: "print a completion script for bash, zsh or fish",
		Subcommands: []*cli.Command{
			script("bash", "source <(flotilla completion bash)"),
			script("zsh", "source <(flotilla completion zsh)"),
			script("fish", "flotilla completion fish | source"),
		},
	}
}

// CandidatesCommand returns the hidden command that the scripts run. Its arguments are the words
// typed so far, and the last one is to be completed.
func CandidatesCommand() *cli.Command {
	return &cli.Command{
		Name: "__complete", Hidden: true,
		Action: func(c *cli.Context) error {
			if last := c.NArg() - 1; last >= 0 {
				for _, line := range candidates(c.App, c.Args().Slice()[:last], c.Args().Get(last)) {
					fmt.Fprintln(c.App.Writer, line)
				}
			}
			return nil
		},
	}
}

// flagWords has the possible values of each flag that takes one of a few words.
var flagWords = map[string][]string{
	"output":      {"table", "json"},
	"consistency": {"linearizable", "stale"},
	"log-level":   {"debug", "info", "warn", "error"},
	"log-format":  {"text", "json"},
}

// FlagWords returns the words that a flag takes, or nil if it takes any value.
func FlagWords(name string) []string { return flagWords[name] }

// candidates returns the completions of current, the word under the cursor, given the words before
// it. Each may be followed by a tab and a description. Where a path is expected, it returns
// ":files" or ":directories", and the shell completes the path itself. A placeholder, such as FILE
// or DIR, is the name that the help gives to a value.
func candidates(app *cli.App, before []string, current string) []string {
	match := findCommand(app, before)
	awaitedFlag, prefix := match.awaitedValue(current)
	switch {
	case match.awaitsCommand(current):
		return keepPrefixed(match.commandCandidates(), current)
	case awaitedFlag != nil:
		return valueCandidates(awaitedFlag, prefix, current)
	case match.awaitsFlag(current):
		return keepPrefixed(flagCandidates(match.cmd), current)
	default:
		return match.argumentCandidates()
	}
}

// awaitsCommand reports whether current stands in the place of a command or subcommand.
func (r commandMatch) awaitsCommand(current string) bool {
	flagsOrArgumentsBegun := len(r.rest) > 0 || strings.HasPrefix(current, "-")
	if r.hasAction() && flagsOrArgumentsBegun {
		return false
	}
	return len(r.subcommands) > 0
}

// awaitsFlag reports whether current is the name of a flag. That is so if it begins with a dash, or
// if the command takes no arguments. No flag can follow "--".
func (r commandMatch) awaitsFlag(current string) bool {
	return (strings.HasPrefix(current, "-") || r.cmd.ArgsUsage == "") && !slices.Contains(r.rest, "--")
}

// commandCandidates returns the commands that may come next, each with its summary.
func (r commandMatch) commandCandidates() (lines []string) {
	if len(r.rest) > 0 {
		return nil // An earlier word is an unknown command.
	}
	for _, c := range visible(r.subcommands) {
		lines = append(lines, c.Name+"\t"+summary(c))
	}
	return lines
}

// valueCandidates completes the value of f. prefix is the result of awaitedValue.
func valueCandidates(f cli.Flag, prefix, current string) (lines []string) {
	if paths := pathCompletion(describeFlag(f).placeholder); paths != nil {
		return paths
	}
	for _, word := range flagWords[f.Names()[0]] {
		lines = append(lines, prefix+word)
	}
	return keepPrefixed(lines, current)
}

// flagCandidates returns the flags of c, each with its description.
func flagCandidates(c *cli.Command) (lines []string) {
	for _, f := range c.VisibleFlags() {
		lines = append(lines, "--"+f.Names()[0]+"\t"+describeFlag(f).usage)
	}
	return append(lines, "--help\tshow help", helpAllFlag+"\tshow help, with rare flags and all variables")
}

// argumentCandidates completes an argument, if its placeholder names a path. For a usage like
// "NAME FILE", NAME counts as given once any word follows the command.
func (r commandMatch) argumentCandidates() []string {
	placeholders := r.cmd.ArgsUsage
	if len(r.rest) > 0 {
		placeholders = strings.TrimPrefix(placeholders, "NAME ")
	}
	return pathCompletion(placeholders)
}

// keepPrefixed removes the lines that do not begin with prefix.
func keepPrefixed(lines []string, prefix string) []string {
	return slices.DeleteFunc(lines, func(line string) bool { return !strings.HasPrefix(line, prefix) })
}

// awaitedValue returns the flag whose value is being typed, or nil. There are two forms. If current
// is "--flag=va", prefix is "--flag=". If current is the word after "--flag", prefix is empty.
func (r commandMatch) awaitedValue(current string) (f cli.Flag, prefix string) {
	word, _, inline := strings.Cut(current, "=")
	switch {
	case inline:
		prefix = word + "="
	case len(r.rest) > 0:
		word = r.rest[len(r.rest)-1]
	default:
		return nil, ""
	}
	if r.cmd != nil && strings.HasPrefix(word, "-") {
		f = flagNamed(r.cmd.Flags, strings.TrimLeft(word, "-"))
	}
	if _, boolean := f.(*cli.BoolFlag); boolean {
		return nil, ""
	}
	return f, prefix
}

// pathCompletion returns the line that makes the shell complete files or directories, or nil if the
// placeholder names neither.
func pathCompletion(placeholder string) []string {
	switch {
	case strings.HasPrefix(placeholder, "FILE"):
		return []string{":files"}
	case strings.HasPrefix(placeholder, "DIR"):
		return []string{":directories"}
	}
	return nil
}

// flagText has the parts of a flag's help.
type flagText struct {
	// syntax is like "--output, -o FORMAT".
	syntax                           string
	placeholder, usage, defaultValue string
	// hasVariable says that an environment variable can set the flag.
	hasVariable bool
}

// onlyPlaceholder matches a clause of a help text that only repeats the placeholder, like ", a
// `DURATION`".
var onlyPlaceholder = regexp.MustCompile(", (?:a )?`[^`]+`(;| \\(|$)")

// describeFlag splits the help text of f into its parts. The text has the flag's placeholder in
// backquotes. If an environment variable can set the flag, the text ends with its name, as in
// "[$VARIABLE]".
func describeFlag(f cli.Flag) (t flagText) {
	doc := f.(cli.DocGenerationFlag)
	t.usage, _, t.hasVariable = strings.Cut(doc.GetUsage(), " [$")
	_, t.placeholder, _ = strings.Cut(t.usage, "`")
	t.placeholder, _, _ = strings.Cut(t.placeholder, "`")
	// Remove the clause, and keep the punctuation that follows it ($1).
	t.usage = onlyPlaceholder.ReplaceAllString(t.usage, "$1")
	t.usage = strings.ReplaceAll(t.usage, "`", "")
	t.defaultValue = doc.GetValue()
	t.syntax = strings.TrimSpace("--" + strings.Join(f.Names(), ", -") + " " + t.placeholder)
	return t
}

// withDefault returns the usage text, followed by the default value if there is one.
func (t flagText) withDefault() string {
	if t.defaultValue == "" {
		return t.usage
	}
	return t.usage + " (default: " + t.defaultValue + ")"
}
