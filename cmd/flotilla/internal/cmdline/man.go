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
		Name:   "man",
		Usage:  "print the manual page; read it with: flotilla man | man -l -",
		Hidden: true,
		Action: Action(func(_ context.Context, s *Settings) error {
			_, err := io.WriteString(s.context.App.Writer, manPage(s.context.App, frame))
			return err
		}),
	}
}

func manPage(app *cli.App, frame string) string {
	var b strings.Builder
	for _, group := range commandGroups(app, "", app.Commands) {
		fmt.Fprintf(&b, ".SH \"COMMANDS: %s\"\n", roffEscaper.Replace(strings.ToUpper(group.Title)))
		for _, top := range group.items {
			eachInLayout(app, top.Name, top, func(path string, c *cli.Command, _ bool) {
				writeManEntry(&b, app, path, c)
			})
		}
	}
	return strings.Replace(frame, "@COMMANDS@\n", b.String(), 1)
}

// writeManEntry writes one command in roff: a subheading (.SS) with its usage, its examples as an
// indented block without filling (.RS, .nf), and a tagged paragraph (.TP) for each flag. The escape
// \& keeps a line that begins with a dot from being read as a request.
func writeManEntry(b *strings.Builder, app *cli.App, path string, c *cli.Command) {
	roff := roffEscaper.Replace
	fmt.Fprintf(b, ".SS \"flotilla %s\"\n\\&%s\n", roff(strings.TrimSpace(path+" "+c.ArgsUsage)), roff(c.Usage))
	fmt.Fprintf(b, ".PP\n.RS\n.nf\n\\&%s\n.fi\n.RE\n", strings.ReplaceAll(roff(c.Description), "\n", "\n\\&"))
	groups := flagGroups(app, path, c)
	for _, group := range groups {
		if len(groups) > 1 {
			fmt.Fprintf(b, ".PP\n.I \"%s\"\n", roff(group.Title))
		}
		for _, f := range group.items {
			t := describeFlag(f)
			names := "--" + strings.Join(f.Names(), ", -")
			fmt.Fprintf(b, ".TP\n\\fB%s\\fR \\fI%s\\fR\n\\&%s\n",
				roff(names), roff(t.placeholder), roff(t.withDefault()))
		}
	}
}
