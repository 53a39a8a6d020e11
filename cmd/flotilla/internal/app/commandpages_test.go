package app

import (
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"

	"github.com/urfave/cli/v2"
)

const (
	commandsIntro = `# Commands

These are all commands and their flags. Each command's ` + "`--help`" + ` adds examples.
[The command line](interfaces.md) says how values are written, what commands print, and what their exit codes mean.
`
	flagsIntro = "# Flags of a node\n\nThese are the flags of `flotilla serve`. Each is also [a variable, and a key of the configuration file](interfaces.md#flags-variables-and-files).\n" +
		"[A node](node.md) says how they act together. What holds for all nodes is a [setting](settings.md).\n"
)

func TestReferenceOfCommandsAndFlags(t *testing.T) {
	app, common := newApp(&shell.Shell{}), connect.Flags(shell.YesFlag())
	const note = "\nIt takes the [flags of a node](flags.md).\n"
	commands := cmdline.MarkdownCommands(app, common, map[string]string{"serve": note, "config print": note})
	flags := cmdline.MarkdownFlags(app, "serve")
	cmdline.EachCommand(app.Commands, func(path string, c *cli.Command) {
		if !strings.Contains(commands, "# flotilla "+path+"\n") && !strings.Contains(commands, "- `"+path) {
			t.Errorf("the reference lacks the command %s", path)
		}
		for _, f := range c.Flags {
			if !strings.Contains(commands+flags, "`--"+f.Names()[0]) {
				t.Errorf("the reference lacks --%s of %s", f.Names()[0], path)
			}
		}
	})
	testenv.GeneratedPage(t, "docs/reference/commands.md", commandsIntro+commands)
	testenv.GeneratedPage(t, "docs/reference/flags.md", flagsIntro+flags)
}
