package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
)

func configCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "config", Usage: "show how settings are resolved",
		Subcommands: []*cli.Command{{
			Name: "print", Usage: "print each setting of serve and where it came from: flag, environment, file or default",
			Flags: append(serveFlags(), outputFlag()),
			Action: cmdline.Action(func(_ context.Context, s *cmdline.Settings) error {
				mode := readOutput(s, sh)
				o := readServe(s)
				if err := s.Err(); err != nil {
					return err
				}
				if exists(o.http.tokenFile) { // a file for another machine may name one that is not here
					if _, err := readHTTPToken(o.http.tokenFile); err != nil {
						fmt.Fprintln(sh.err, "flotilla: serve would refuse the", err)
					}
				}
				return printSettings(sh, mode, s.All)
			}),
		}},
	}
}

func printSettings(sh *shell, mode string, list []cmdline.Setting) error {
	type line struct {
		Name  string         `json:"name"`
		Value string         `json:"value"`
		From  cmdline.Origin `json:"from"`
		Where string         `json:"where,omitempty"`
	}
	t := newTable("setting", "value", "from")
	var lines []line
	for _, x := range list {
		from := string(x.Origin)
		switch x.Origin {
		case cmdline.FromDefault:
			x.Where = ""
		case cmdline.FromEnv, cmdline.FromFile:
			from += " (" + x.Where + ")"
		}
		lines = append(lines, line{x.Name, x.Value, x.Origin, x.Where})
		t.row(x.Name, orDash(x.Value), from)
	}
	return eachOr(sh, mode, lines, t)
}

func orDash(s string) string { return cmp.Or(s, "-") }
