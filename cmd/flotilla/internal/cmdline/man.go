package cmdline

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"
)

var roffEscaper = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`)

// ManCommand prints the manual page: frame, with all commands in the place of its line @COMMANDS@.
func ManCommand(frame string) *cli.Command {
	return &cli.Command{
		Name: "man", Usage: "print the manual page; read it with: flotilla man | man -l -", Hidden: true,
		Action: Action(func(_ context.Context, s *Settings) error {
			_, err := io.WriteString(s.context.App.Writer, manPage(s.context.App, frame))
			return err
		}),
	}
}

func manPage(app *cli.App, frame string) string {
	var b strings.Builder
	roff := roffEscaper.Replace
	EachCommand(app.Commands, func(path string, c *cli.Command) {
		fmt.Fprintf(&b, ".SS \"flotilla %s\"\n\\&%s\n", roff(strings.TrimSpace(path+" "+c.ArgsUsage)), roff(c.Usage))
		fmt.Fprintf(&b, ".PP\n.RS\n.nf\n\\&%s\n.fi\n.RE\n", strings.ReplaceAll(roff(c.Description), "\n", "\n\\&"))
		for _, group := range groupsOf(c) {
			if group.subject != "" {
				fmt.Fprintf(&b, ".PP\n.I \"%s\"\n", roff(group.subject))
			}
			for _, f := range group.flags {
				t := describeFlag(f)
				if t.defaultValue != "" {
					t.usage += " (default: " + t.defaultValue + ")"
				}
				names := "--" + strings.Join(f.Names(), ", -")
				fmt.Fprintf(&b, ".TP\n\\fB%s\\fR \\fI%s\\fR\n\\&%s\n", roff(names), roff(t.placeholder), roff(t.usage))
			}
		}
	})
	return strings.Replace(frame, "@COMMANDS@\n", b.String(), 1)
}
