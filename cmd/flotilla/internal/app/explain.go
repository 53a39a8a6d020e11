package app

import (
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/manual"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

func explainCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "explain", ArgsUsage: "[TEXT...]", Usage: "look up a finding, an alert, an error text or a link in the manual; needs no cluster",
		Flags:  []cli.Flag{cmdline.Text("output", "table", "`FORMAT` of results: table (plain text, also into a pipe) or json")},
		Action: cmdline.Action(sh.Printing(explain)),
	}
}

func explain(sh *shell.Shell, s *cmdline.Settings, mode string) error {
	if len(s.Args) == 0 {
		titles := manual.Titles()
		return sh.Show(mode, strings.Join(titles, "\n"), map[string]any{"titles": titles})
	}
	query := strings.Join(s.Args, " ")
	found := manual.Find(query)
	if len(found) == 0 {
		return exit.New(exit.Precondition, fmt.Errorf("the manual has no entry for %.80q", query), "try fewer words, or list all entries: flotilla explain")
	}
	var texts []string
	for _, section := range found {
		texts = append(texts, strings.TrimSpace(section.Text))
	}
	texts = append(texts, "This is from "+found[0].Link+". To follow such a link: flotilla explain LINK")
	return sh.Show(mode, strings.Join(texts, "\n\n"), map[string]any{"entries": found})
}
