package app

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/manual"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// maxFurther is how many further sections explain lists for people. JSON has all.
const maxFurther = 5

func explainCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "explain", ArgsUsage: "[TEXT...]",
		Usage: "search the manual for a topic, an error, a finding or an alert; also follows links, and needs no cluster",
		Flags: []cli.Flag{
			cmdline.Text("output", "table", "`FORMAT` of results: table (plain text, also into a pipe) or json"),
		},
		Action: cmdline.Action(sh.Printing(explain)),
	}
}

func explain(sh *shell.Shell, s *cmdline.Settings, mode string) error {
	pages := manual.Embedded()
	if len(s.Args) == 0 {
		titles := pages.Titles()
		if sh.Terminal && mode != "json" {
			// The call is deferred so that the note follows the list.
			defer fmt.Fprintln(sh.Err, "\nThese are the entries on troubleshooting. To search the whole manual: flotilla explain WORDS")
		}
		return sh.Show(mode, strings.Join(titles, "\n"), map[string]any{"titles": titles})
	}

	query := strings.Join(s.Args, " ")
	answer := pages.Find(query)
	if len(answer.Best) == 0 {
		return exit.New(exit.Precondition, fmt.Errorf("the manual has no entry for %.80q", query),
			"try fewer or other words, or read the contents: flotilla explain docs/README.md")
	}

	var texts []string
	for _, section := range answer.Best {
		// If other sections match too, the best match is only a guess. Shorten it, so that it does
		// not fill several screens.
		if len(answer.Further) > 0 {
			texts = append(texts, section.Brief())
		} else {
			texts = append(texts, strings.TrimSpace(section.Text))
		}
	}

	foot := "This is from " + answer.Best[0].Link + "."
	if further := answer.Further; len(further) > 0 {
		foot += " See also:\n" + manual.Links(further[:min(len(further), maxFurther)])
	}

	texts = append(texts, foot+"\nTo follow such a link: flotilla explain LINK")
	return sh.Show(mode, strings.Join(texts, "\n\n"), map[string]any{
		"entries": slices.Concat(answer.Best, answer.Further),
	})
}
