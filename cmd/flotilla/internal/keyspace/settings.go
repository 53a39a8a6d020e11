package keyspace

import (
	"context"
	"fmt"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/tenant/settings"

	"github.com/urfave/cli/v2"
)

// settingCommands returns the commands "keyspace get" and "keyspace set". They do for the settings
// of one keyspace what "cluster get" and "cluster set" do for those of the cluster.
//
// The quota is not stored as a setting. Users think of it as one, so both commands accept its name,
// and handle it separately.
func settingCommands(sh *shell.Shell) []*cli.Command {
	return []*cli.Command{
		{
			Name:      "get",
			ArgsUsage: "NAME [SETTING]",
			Usage:     "show the settings of a keyspace, or the value of one",
			Flags:     connect.Flags(),
			Action:    sh.Action(keyspaceGet),
		},
		{
			Name: "set", ArgsUsage: "NAME SETTING VALUE",
			Usage: "change a setting of a keyspace; SETTING is quota, " + settings.Keyspace.Choices(),
			Flags: connect.Flags(shell.YesFlag(), forceQuotaFlag()), Action: sh.Action(keyspaceSet),
		},
	}
}

func keyspaceGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keyspace := shell.ReadKeyspaceNames(s, 1)[0]
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		if len(s.Args) > 1 && s.Args[1] == "quota" {
			return showQuota(ctx, sh, c, keyspace)
		}
		values, err := c.KeyspaceSettings(ctx, keyspace)
		if err != nil {
			return err
		}
		return connect.ShowSettings(sh, c.Mode, values, s.Args[1:])
	})
}

// showQuota prints the keyspace's quota in the form of a setting. It is shown only when asked for
// by name. Adding it to the list of all settings would change the output that scripts read.
func showQuota(ctx context.Context, sh *shell.Shell, c connect.Connection, keyspace string) error {
	k, _, err := c.ShowKeyspace(ctx, keyspace)
	if err != nil {
		return err
	} else if !k.Measured {
		return exit.New(
			exit.Unavailable,
			fmt.Errorf("no replica of keyspace %s has reported its quota", keyspace),
			"see: flotilla status",
		)
	}
	return connect.ShowSettings(sh, c.Mode, map[string]string{"quota": quotaText(sh, k.QuotaBytes)}, []string{"quota"})
}

func keyspaceSet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	if s.Args[1] == "quota" {
		return keyspaceQuota(ctx, sh, s)
	}
	keyspace := shell.ReadKeyspaceNames(s, 1)[0]
	name, value := s.Args[1], s.Args[2]
	yes := s.On("yes")
	if s.On("force") {
		s.Refuse("--force is only for the setting quota")
	}
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		if err := c.ChangeSetting(sh, keyspace, name, value, yes); err != nil {
			return err
		}
		message := fmt.Sprintf("%s of keyspace %s is %s%s", name, keyspace, value, connect.SettingHint(name))
		return sh.ShowDone(c.Mode, message, map[string]string{"name": keyspace, name: value})
	})
}
