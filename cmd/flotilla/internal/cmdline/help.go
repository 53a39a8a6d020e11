package cmdline

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/urfave/cli/v2"
)

// SetExamples gives commands the lines that their help and the manual show. The key is a command's path, like "kv put".
// The lines are kept in the command's Description.
func SetExamples(app *cli.App, examples map[string][]string) {
	EachCommand(app.Commands, func(path string, c *cli.Command) { c.Description = strings.Join(examples[path], "\n") })
}

// GroupFlags gives each flag the subject that lists its name, and returns flags. The help and the manual show a subject where its
// first flag is declared, and flags without a subject last.
func GroupFlags(subjects map[string][]string, flags []cli.Flag) []cli.Flag {
	for subject, names := range subjects {
		for _, name := range names {
			switch f := flagNamed(flags, name).(type) {
			case *cli.StringFlag:
				f.Category = subject
			case *cli.BoolFlag:
				f.Category = subject
			default:
				panic("flag " + name + " of " + subject + " is not declared")
			}
		}
	}
	return flags
}

// flagGroup is the flags of one subject.
type flagGroup struct {
	subject string
	flags   []cli.Flag
}

// groupsOf returns the flags of c by subject. The last group is that of the flags without one, and may be empty.
func groupsOf(c *cli.Command) []flagGroup {
	groups := []flagGroup{{}}
	for _, f := range c.VisibleFlags() {
		subject := f.(cli.CategorizableFlag).GetCategory()
		i := slices.IndexFunc(groups, func(g flagGroup) bool { return g.subject == subject })
		if i < 0 {
			i = len(groups) - 1
			groups = slices.Insert(groups, i, flagGroup{subject: subject})
		}
		groups[i].flags = append(groups[i].flags, f)
	}
	return groups
}

// helpText is what --help prints for a command that has an action. urfave/cli would sort subjects and their flags by the alphabet,
// and has no place for examples.
func helpText(path string, c *cli.Command) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 1, 8, 2, ' ', 0)
	section := func(title string, lines ...string) {
		if len(lines) > 0 && lines[0] != "" {
			fmt.Fprintf(w, "%s:\n   %s\n\n", title, strings.Join(lines, "\n   "))
		}
	}
	section("NAME", "flotilla "+path+" - "+c.Usage)
	section("USAGE", strings.TrimSpace("flotilla "+path+" [command options] "+c.ArgsUsage))
	section("EXAMPLES", strings.Split(c.Description, "\n")...)
	var commands []string
	for _, sub := range visible(c.Subcommands) {
		commands = append(commands, sub.Name+"\t"+sub.Usage)
	}
	section("COMMANDS", commands...)
	groups := groupsOf(c)
	for _, group := range groups {
		var lines []string
		for _, f := range group.flags {
			lines = append(lines, f.String())
		}
		title := "OPTIONS"
		if group.subject == "" {
			lines = append(lines, cli.HelpFlag.String())
		}
		if len(groups) > 1 {
			title += " (" + cmp.Or(group.subject, "others") + ")"
		}
		section(title, lines...)
	}
	_ = w.Flush() // a Builder never fails
	return strings.TrimSuffix(b.String(), "\n")
}
