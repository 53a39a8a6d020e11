package app

import (
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// eachHelp calls visit for the program and for every command that has a help.
func eachHelp(path string, c *cli.Command, visit func(path string, c *cli.Command)) {
	visit(path, c)
	for _, sub := range c.VisibleCommands() {
		eachHelp(strings.TrimSpace(path+" "+sub.Name), sub, visit)
	}
}

func program() *cli.Command { return &cli.Command{Subcommands: newApp(&shell.Shell{}).Commands} }

func helpOf(t *testing.T, app *cli.App, line string) string {
	t.Helper()
	var out strings.Builder
	app.Writer = &out
	if _, err := cmdline.Run(t.Context(), app, strings.Fields("flotilla "+line)); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// A list needs groups if it is long. If it has any, they name each of its entries once, and
// nothing else.
func TestEverythingHasAGroup(t *testing.T) {
	check := func(path string, groups []cmdline.Group, names []string, long int) {
		var listed []string
		for _, g := range groups {
			listed = append(listed, strings.Fields(g.Names)...)
		}
		for _, name := range names {
			if i := slices.Index(listed, name); i >= 0 {
				listed = slices.Delete(listed, i, i+1)
			} else if len(groups) > 0 || len(names) >= long {
				t.Errorf("%s of flotilla %s has no group in layout.go", name, path)
			}
		}
		if len(listed) > 0 {
			t.Errorf("layout.go lists %q for flotilla %s twice, or they do not exist", listed, path)
		}
	}
	eachHelp("", program(), func(path string, c *cli.Command) {
		var commands, flags []string
		for _, sub := range c.VisibleCommands() {
			commands = append(commands, sub.Name)
		}
		for _, f := range c.VisibleFlags() {
			flags = append(flags, f.Names()[0])
		}
		check(path, layout.Commands[path], commands, 7)
		check(path, layout.Flags[path], flags, 32)
	})
}

func TestHelpFitsATerminal(t *testing.T) {
	maxLines := map[string]int{"": 28, "keyspace": 24, "serve": 60}
	app := newApp(&shell.Shell{})
	eachHelp("", program(), func(path string, c *cli.Command) {
		help, full := helpOf(t, app, path+" --help"), helpOf(t, app, path+" --help-all")
		for line := range strings.Lines(help + full) {
			if utf8.RuneCountInString(line) > 80+len("\n") {
				t.Errorf("flotilla %s: this line is too wide:\n%s", path, line)
			}
		}

		limit, found := maxLines[path]
		if found && (strings.Count(help, "\n") > limit || !strings.HasSuffix(help, " --help-all\n")) {
			t.Errorf("flotilla %s: want at most %d lines, and --help-all in the last:\n%s", path, limit, help)
		}

		for _, sub := range c.VisibleCommands() {
			if !strings.Contains(full, "\n  "+sub.Name+" ") {
				t.Errorf("flotilla %s --help-all lacks %s", path, sub.Name)
			}
		}

		for _, f := range c.VisibleFlags() {
			if !strings.Contains(full, "\n  --"+f.Names()[0]) {
				t.Errorf("flotilla %s --help-all lacks --%s", path, f.Names()[0])
			}
		}
	})
}

func TestHelpShowsRareCommandsOnRequestAndUnlistedOnesAlways(t *testing.T) {
	app := newApp(&shell.Shell{})
	app.Commands = append(app.Commands, &cli.Command{Name: "ping", Usage: "ask a node; with details"})
	help := helpOf(t, app, "")
	if !strings.Contains(help, "Other commands:\n  ping      ask a node\n") || strings.Contains(help, "kubernetes") {
		t.Error(help)
	}
}
