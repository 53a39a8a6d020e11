package cmdline

import (
	"context"
	"io"
	"strings"

	"github.com/urfave/cli/v2"
)

// ManCommand prints the manual page. description is the Markdown that stands before the commands.
func ManCommand(description string) *cli.Command {
	return &cli.Command{
		Name:   "man",
		Usage:  "print the manual page; read it with: flotilla man | man -l -",
		Hidden: true,
		Action: Action(func(_ context.Context, s *Settings) error {
			app := s.context.App
			app.Description = description
			// The page shows of a command only its last word and its UsageText.
			EachCommand(app.Commands, func(path string, c *cli.Command) {
				c.UsageText = strings.TrimSpace("flotilla "+path+" "+c.ArgsUsage) + "\n\n" + c.Description
				for _, f := range c.Flags {
					// Markdown would take "[$VARIABLE] (default: 1)" for a link.
					if text, ok := f.(*cli.StringFlag); ok {
						text.Usage = strings.Replace(text.Usage, " [$", ` \[$`, 1)
					}
				}
			})
			page, err := app.ToManWithSection(1)
			if err == nil {
				_, err = io.WriteString(app.Writer, page)
			}
			return err
		}),
	}
}
