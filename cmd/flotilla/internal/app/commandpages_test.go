package app

import (
	"testing"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
)

const (
	commandsIntro = `# Commands

This is the help of every command. [The command line](interfaces.md) says how values are written, what each command prints, and what its
exit code means. Flags that stand directly under the heading of a group of commands belong to each of its subcommands, unless the subcommand
describes its own flag of that name.

`
	flagsIntro = "# Flags of a node\n\nThese are the flags of `flotilla serve`. Each is also [a variable, and a key of the configuration file](interfaces.md#flags-variables-and-files).\n" +
		"[A node](node.md) says how they act together. What holds for all nodes is a [setting](settings.md).\n"
)

func TestReferenceOfCommandsAndFlags(t *testing.T) {
	app, common := newApp(&shell.Shell{}), connect.Flags(shell.YesFlag())
	const nodeFlags = "\nIt takes the [flags of a node](flags.md).\n"
	commands := cmdline.MarkdownCommands(app, common, map[string]string{"serve": nodeFlags, "config print": nodeFlags})
	testenv.GeneratedPage(t, "docs/reference/commands.md", commandsIntro+commands)
	testenv.GeneratedPage(t, "docs/reference/flags.md", flagsIntro+cmdline.MarkdownFlags(app.Command("serve")))
}
