package keyspace

import (
	"context"
	"fmt"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

// settingCommands are the subcommands of keyspace that correspond to those of cluster.
func settingCommands(sh *shell.Shell) []*cli.Command {
	return []*cli.Command{
		{
			Name: "get", ArgsUsage: "NAME [SETTING]", Usage: "show the settings of a keyspace, or the value of one",
			Flags: connect.Flags(), Action: sh.Action(keyspaceGet),
		},
		{
			Name: "set", ArgsUsage: "NAME SETTING VALUE",
			Usage: "change compaction, replication, leader-zones, read-replicas or audit-writes of a keyspace",
			Flags: connect.Flags(shell.YesFlag()), Action: sh.Action(keyspaceSet),
		},
	}
}

func keyspaceGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keyspace := shell.ReadKeyspaceNames(s, 1)[0]
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		settings, err := c.KeyspaceSettings(ctx, keyspace)
		if err != nil {
			return err
		}
		return connect.ShowSettings(sh, c.Mode, settings, s.Args[1:])
	})
}

func keyspaceSet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keyspace, name, value, yes := shell.ReadKeyspaceNames(s, 1)[0], s.Args[1], s.Args[2], s.On("yes")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		l := shell.Loss{Question: fmt.Sprintf("Set %s to %s?", name, value), Costs: c.SettingCosts(ctx, keyspace, name, value), Yes: yes}
		if err := c.ConfirmAndRun(sh, l, func(ctx context.Context) error { return c.SetKeyspace(ctx, keyspace, name, value) }); err != nil {
			return err
		}
		message := fmt.Sprintf("%s of keyspace %s is %s; %s", name, keyspace, value, connect.SettingHint(name))
		return sh.ShowDone(c.Mode, message, map[string]string{"name": keyspace, name: value})
	})
}
