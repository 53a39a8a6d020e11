package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/urfave/cli/v2"
)

func configCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "config", Usage: "show how settings are resolved",
		Subcommands: []*cli.Command{{
			Name: "print", Usage: "print each setting of serve and where it came from: flag, environment, file or default",
			Flags: append(serveFlags(), outputFlag()),
			Action: action(func(_ context.Context, s *settings) error {
				mode := s.output(sh)
				o := readServe(s)
				if err := s.err(); err != nil {
					return err
				}
				if exists(o.http.tokenFile) { // a file for another machine may name one that is not here
					if _, err := readHTTPToken(o.http.tokenFile); err != nil {
						fmt.Fprintln(sh.err, "flotilla: serve would refuse the", err)
					}
				}
				return printSettings(sh, mode, s.list)
			}),
		}},
	}
}

func printSettings(sh *shell, mode string, list []setting) error {
	type line struct {
		Name  string `json:"name"`
		Value string `json:"value"`
		From  origin `json:"from"`
		Where string `json:"where,omitempty"`
	}
	t := newTable("setting", "value", "from")
	var lines []line
	for _, x := range list {
		from := string(x.origin)
		switch x.origin {
		case fromDefault:
			x.where = ""
		case fromEnv, fromFile:
			from += " (" + x.where + ")"
		}
		lines = append(lines, line{x.name, x.value, x.origin, x.where})
		t.row(x.name, orDash(x.value), from)
	}
	return eachOr(sh, mode, lines, t)
}

func orDash(s string) string { return cmp.Or(s, "-") }
