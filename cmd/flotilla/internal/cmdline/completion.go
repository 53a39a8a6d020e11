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
func candidates(app *cli.App, before []string, current string) (lines []string) {
	// r.cmd is the command so far, and nil before the first word. r.subcommands may follow it, and
	// r.rest has the words after it.
	r := findCommand(app, before)
	f, prefix := r.awaitedValue(current)
	if r.cmd != nil && r.cmd.Action != nil && (len(r.rest) > 0 || strings.HasPrefix(current, "-")) {
		r.subcommands = nil // Flags or arguments have begun, so no subcommand can follow.
	}

	switch {
	case len(r.subcommands) > 0 && len(r.rest) > 0:
		// An earlier word is an unknown command.
		return nil
	case len(r.subcommands) > 0:
		// Complete a command. At the top level, those of kv may be typed without "kv".
		if r.cmd == nil {
			r.subcommands = slices.Concat(r.subcommands, app.Command("kv").Subcommands)
		}
		for _, c := range visible(r.subcommands) {
			lines = append(lines, c.Name+"\t"+summary(c))
		}
	case f != nil:
		// Complete the value of the flag f.
		if kind := pathCompletion(describeFlag(f).placeholder); kind != nil {
			return kind
		}
		for _, word := range flagWords[f.Names()[0]] {
			lines = append(lines, prefix+word)
		}
	case (strings.HasPrefix(current, "-") || r.cmd.ArgsUsage == "") && !slices.Contains(r.rest, "--"):
		// Complete the name of a flag, if a dash is typed or the command takes no arguments. After
		// "--" no flag can follow.
		for _, f := range r.cmd.VisibleFlags() {
			lines = append(lines, "--"+f.Names()[0]+"\t"+describeFlag(f).usage)
		}
		lines = append(lines, "--help\tshow help", helpAllFlag+"\tshow help, with rare flags and all variables")
	default:
		// Complete an argument, if its placeholder in ArgsUsage names a path. For a usage like
		// "NAME FILE", NAME counts as given once any word follows the command.
		if len(r.rest) > 0 {
			return pathCompletion(strings.TrimPrefix(r.cmd.ArgsUsage, "NAME "))
		}
		return pathCompletion(r.cmd.ArgsUsage)
	}
	return slices.DeleteFunc(lines, func(line string) bool {
		return !strings.HasPrefix(line, current)
	})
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
