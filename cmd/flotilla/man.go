package main

import (
	"context"
	_ "embed"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"
)

// manFrame is the manual page without its commands.
//
//go:embed man.roff
var manFrame string

var roffEscaper = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`)

func manCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "man", Usage: "print the manual page; read it with: flotilla man | man -l -", Hidden: true,
		Action: action(func(_ context.Context, s *settings) error {
			_, err := io.WriteString(sh.out, manPage(s.context.App))
			return err
		}),
	}
}

func manPage(app *cli.App) string {
	var b strings.Builder
	roff := roffEscaper.Replace
	eachCommand(app.Commands, func(path string, c *cli.Command) {
		fmt.Fprintf(&b, ".SS \"flotilla %s\"\n\\&%s\n", roff(strings.TrimSpace(path+" "+c.ArgsUsage)), roff(c.Usage))
		for _, f := range c.VisibleFlags() {
			t := describeFlag(f)
			if t.preset != "" {
				t.usage += " (default: " + t.preset + ")"
			}
			fmt.Fprintf(&b, ".TP\n\\fB%s\\fR \\fI%s\\fR\n\\&%s\n", roff("--"+strings.Join(f.Names(), ", -")), roff(t.placeholder), roff(t.usage))
		}
	})
	return strings.Replace(manFrame, "@COMMANDS@\n", b.String(), 1)
}
