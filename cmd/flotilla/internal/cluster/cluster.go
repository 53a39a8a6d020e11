package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/level"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla cluster".
func Command(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "cluster", Usage: "change settings, finish an upgrade, or recover from a disaster",
		Subcommands: []*cli.Command{
			{
				Name:      "get",
				ArgsUsage: "[SETTING]",
				Usage:     "show all settings, or the value of one",
				Flags:     connect.Flags(),
				Action:    sh.Action(clusterGet),
			},
			{
				Name:      "set",
				ArgsUsage: "SETTING VALUE",
				Usage:     "change a setting; SETTING is " + settings.Cluster.Choices(),
				Flags:     connect.Flags(shell.YesFlag()),
				Action:    sh.Action(clusterSet),
			},
			{
				Name:   "confirm",
				Usage:  "check that every node has all revocations and other changes; exits with 5 if not",
				Flags:  connect.Flags(),
				Action: sh.Action(clusterConfirm),
			},
			{
				Name:  "upgrade",
				Usage: "show the nodes' versions and the upgrade level; --finalize raises the level",
				Flags: connect.Flags(cmdline.Toggle("finalize",
					"turn on the features of the new version; no node can go back to an older one afterwards"),
					cmdline.Toggle("yes", "accepted for scripts; --finalize is its own confirmation, and nothing is asked")),
				Action: sh.Action(clusterUpgrade),
			},
			dumpCommand(sh), recoverCommand(sh), backup.ClusterRestoreCommand(sh),
		},
	}
}

func clusterGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		values, err := c.Settings(ctx)
		if err != nil {
			return err
		}
		return connect.ShowSettings(sh, c.Mode, values, s.Args)
	})
}

func clusterSet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name, value, yes := s.Args[0], s.Args[1], s.On("yes")
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		if err := c.ChangeSetting(sh, "", name, value, yes); err != nil {
			return err
		}
		return sh.ShowDone(
			c.Mode,
			fmt.Sprintf("%s is %s%s", name, value, connect.SettingHint(name)),
			map[string]string{name: value},
		)
	})
}

func clusterUpgrade(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	op, finalize := ops.ShowUpgrade, s.On("finalize")
	if finalize {
		op = ops.FinalizeUpgrade
	}

	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		u, err := op.Call(ctx, c, ops.None{})
		if err != nil {
			return err
		}
		message := escape.Line(fmt.Sprintf(
			"the cluster is at upgrade level %d of %d: nodes can run flotilla %s or later",
			u.Level,
			u.Top,
			u.OldestVersion,
		))
		if finalize {
			return sh.ShowDone(c.Mode, message, u)
		}
		return sh.Show(c.Mode, message+"\n\n"+upgradeDetails(u), u)
	})
}

// upgradeDetails returns a text that lists the nodes, the features that wait for a higher upgrade
// level, and the operator's next step.
//
// The upgrade level says which features the cluster uses, and so how old its nodes may be. u.Level
// is the cluster's present level, and u.Top the highest level that is known. The Level of a node is
// the highest that its program knows. u.Blocker says what prevents raising the cluster's level, and
// is empty if nothing does.
func upgradeDetails(u ops.Upgrade) string {
	t := shell.NewTable("node", "state", "version", "top level")
	for _, n := range u.Nodes {
		state := "down"
		if n.Up {
			state = "up"
		}
		t.Row(n.ID, state, cmp.Or(n.Version, "-"), n.Level)
	}
	if u.Level >= u.Top && len(u.PendingFeatures) == 0 && u.Blocker == "" {
		return t.String()
	}
	lines := []string{t.String(), ""}
	for _, what := range u.PendingFeatures {
		lines = append(lines, "waiting: "+escape.Line(what))
	}
	next := cmp.Or(u.Blocker, "once you no longer need to roll back, run '"+level.FinalizeCommand+"'")
	return strings.Join(append(lines, "next: "+escape.Line(next)), "\n")
}

func clusterConfirm(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		r, err := ops.Confirm.Call(ctx, c, ops.None{})
		if err != nil {
			return err
		}
		if len(r.Unconfirmed) > 0 {
			return exit.New(
				exit.Unhealthy,
				errors.New("not confirmed by "+survey.Names("node", r.Unconfirmed)),
				connect.UnconfirmedHint,
			)
		}
		return sh.ShowDone(c.Mode, "all nodes know of all changes", map[string]bool{"confirmed": true})
	})
}
