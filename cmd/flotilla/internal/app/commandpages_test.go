package app

import (
	"testing"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"

	"github.com/urfave/cli/v2"
)

const (
	commandsIntro = `# Commands

This is the help of every command. [The command line](interfaces.md) says how values are written, what each command prints, and what its
exit code means.

`
	flagsIntro = "# Flags of a node\n\nThese are the flags of `flotilla serve`. Each is also [a variable, and a key of the configuration file](interfaces.md#flags-variables-and-files).\n" +
		"[A node](node.md) says how they act together. What holds for all nodes is a [setting](settings.md).\n"
)

func TestReferenceOfCommandsAndFlags(t *testing.T) {
	app, common := newApp(&shell.Shell{}), connect.Flags(shell.YesFlag())
	commands := cmdline.MarkdownCommands(app, func(path string, c *cli.Command) string {
		if path == "serve" || path == "config print" {
			return "\nIt takes the [flags of a node](flags.md).\n"
		}
		return cmdline.MarkdownFlags(c, common)
	})
	testenv.GeneratedPage(t, "docs/reference/commands.md",
		commandsIntro+commands+"\n## Common flags\n"+cmdline.MarkdownFlags(&cli.Command{Flags: common}, nil))
	testenv.GeneratedPage(t, "docs/reference/flags.md", flagsIntro+cmdline.MarkdownFlags(app.Command("serve"), nil))
}
