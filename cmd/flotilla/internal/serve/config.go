package serve

import (
	"context"
	"fmt"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// ConfigCommand returns "flotilla config".
func ConfigCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "config", Usage: "show a node's settings, and where each comes from",
		Subcommands: []*cli.Command{{
			Name:  "print",
			Usage: "print each setting of serve and where it came from: flag, environment, file or default",
			Flags: append(Flags(), shell.OutputFlag()),
			Action: cmdline.Action(func(_ context.Context, s *cmdline.Settings) error {
				mode := shell.ReadOutput(s, sh)
				o := readOptions(s)
				if err := s.Err(); err != nil {
					return err
				}
				// Check the token file only if it exists, because the settings may be for another
				// machine.
				if shell.Exists(o.http.tokenFile) {
					if _, err := shell.ReadHTTPToken(o.http.tokenFile); err != nil {
						fmt.Fprintln(sh.Err, "flotilla: serve would refuse the", err)
					}
				}
				return printSettings(sh, mode, s.All)
			}),
		}},
	}
}

func printSettings(sh *shell.Shell, mode string, list []cmdline.Setting) error {
	type line struct {
		Name  string         `json:"name"`
		Value string         `json:"value"`
		From  cmdline.Origin `json:"from"`
		Where string         `json:"where,omitempty"`
	}
	t := shell.NewTable("setting", "value", "from")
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
		t.Row(x.Name, shell.OrDash(x.Value), from)
	}
	return shell.PrintRows(sh, mode, lines, t)
}
