package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/util/textutil"
)

func clusterCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "cluster", Usage: "show and change the settings and the upgrade level of the running cluster",
		Subcommands: []*cli.Command{
			{
				Name: "get", ArgsUsage: "[SETTING]", Usage: "show all settings, or the value of one",
				Flags: clientFlags(), Action: cmdline.Action(sh.clusterGet),
			},
			{
				Name: "set", ArgsUsage: "SETTING VALUE", Usage: "change compaction, replication, leader-zones, replace-after, maintenance or balance",
				Flags: clientFlags(yesFlag()), Action: cmdline.Action(sh.clusterSet),
			},
			{
				Name: "confirm", Usage: "check that every node knows of all revocations and other changes: exit code 5 if not",
				Flags: clientFlags(), Action: cmdline.Action(sh.clusterConfirm),
			},
			{
				Name: "upgrade", Usage: "show the upgrade level, each node's version and what waits; --finalize raises the level",
				Flags:  clientFlags(cmdline.Toggle("finalize", "turn on the features of the new version; no node can go back to an older one afterwards")),
				Action: cmdline.Action(sh.clusterUpgrade),
			},
			dumpCommand(sh), recoverCommand(sh),
		},
	}
}

// keyspaceSettingCommands are the subcommands of keyspace that correspond to those of cluster.
func keyspaceSettingCommands(sh *shell) []*cli.Command {
	return []*cli.Command{
		{
			Name: "get", ArgsUsage: "NAME [SETTING]", Usage: "show the settings of a keyspace, or the value of one",
			Flags: clientFlags(), Action: cmdline.Action(sh.keyspaceGet),
		},
		{
			Name: "set", ArgsUsage: "NAME SETTING VALUE", Usage: "change compaction, replication, leader-zones, read-replicas or audit-writes of a keyspace",
			Flags: clientFlags(yesFlag()), Action: cmdline.Action(sh.keyspaceSet),
		},
	}
}

func (sh *shell) clusterGet(ctx context.Context, s *cmdline.Settings) error {
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		settings, err := c.Settings(ctx)
		if err != nil {
			return err
		}
		return sh.showSettings(c.mode, settings, s.Args)
	})
}

func (sh *shell) keyspaceGet(ctx context.Context, s *cmdline.Settings) error {
	keyspace := readKeyspaceNames(s, 1)[0]
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		settings, err := c.KeyspaceSettings(ctx, keyspace)
		if err != nil {
			return err
		}
		return sh.showSettings(c.mode, settings, s.Args[1:])
	})
}

// showSettings prints all settings, or only the one that chosen names.
func (sh *shell) showSettings(mode string, settings map[string]string, chosen []string) error {
	names := slices.Sorted(maps.Keys(settings))
	if len(chosen) > 0 {
		value, found := settings[chosen[0]]
		if !found {
			return cmdline.Usagef("there are %s", strings.Join(names, ", "))("%.40q is no setting here", chosen[0])
		}
		return sh.show(mode, value, map[string]string{chosen[0]: value})
	}
	t := newTable("setting", "value")
	for _, name := range names {
		t.row(name, settings[name])
	}
	return sh.show(mode, t.String(), settings)
}

// settingValue returns value as nodes of every version read it. They know only Go's durations, while flags also take 2d.
func settingValue(name, value string) string {
	if _, err := time.ParseDuration(value); err != nil && name == "replace-after" {
		if d, ok := textutil.ParseDuration(value); ok {
			return d.String()
		}
	}
	return value
}

// whereItShows names the command that shows the effect of a setting.
func whereItShows(name string) string {
	if name == "compaction" {
		return "'keyspace show' says what history is kept"
	}
	return "'status' shows what moves"
}

func (sh *shell) clusterSet(ctx context.Context, s *cmdline.Settings) error {
	name, value, yes := s.Args[0], s.Args[1], s.On("yes")
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		l := loss{question: fmt.Sprintf("Set %s to %s?", name, value), costs: c.settingCosts(ctx, "", name, value), yes: yes}
		if err := c.giveUp(sh, l, func(ctx context.Context) error { return c.Set(ctx, name, settingValue(name, value)) }); err != nil {
			return err
		}
		return sh.doneAs(c.mode, fmt.Sprintf("%s is %s; %s", name, value, whereItShows(name)), map[string]string{name: value})
	})
}

func (sh *shell) keyspaceSet(ctx context.Context, s *cmdline.Settings) error {
	keyspace, name, value, yes := readKeyspaceNames(s, 1)[0], s.Args[1], s.Args[2], s.On("yes")
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		l := loss{question: fmt.Sprintf("Set %s to %s?", name, value), costs: c.settingCosts(ctx, keyspace, name, value), yes: yes}
		if err := c.giveUp(sh, l, func(ctx context.Context) error { return c.SetKeyspace(ctx, keyspace, name, value) }); err != nil {
			return err
		}
		said := fmt.Sprintf("%s of keyspace %s is %s; %s", name, keyspace, value, whereItShows(name))
		return sh.doneAs(c.mode, said, map[string]string{"name": keyspace, name: value})
	})
}

func (sh *shell) clusterUpgrade(ctx context.Context, s *cmdline.Settings) error {
	op, finalize := ops.ShowUpgrade, s.On("finalize")
	if finalize {
		op = ops.FinalizeUpgrade
	}
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		u, err := op.Call(ctx, c, ops.None{})
		if err != nil {
			return err
		}
		said := escape.Line(fmt.Sprintf("the cluster is at upgrade level %d of %d: nodes can run flotilla %s or later", u.Level, u.Top, u.OldestVersion))
		if finalize {
			return sh.doneAs(c.mode, said, u)
		}
		return sh.show(c.mode, said+"\n\n"+upgradeDetails(u), u)
	})
}

// upgradeDetails lists the nodes, what waits for a higher level, and the next step.
func upgradeDetails(u ops.Upgrade) string {
	t := newTable("node", "state", "version", "top level")
	for _, n := range u.Nodes {
		t.row(n.ID, map[bool]string{true: "up", false: "down"}[n.Up], cmp.Or(n.Version, "-"), n.Level)
	}
	if u.Level >= u.Top && u.Obstacle == "" {
		return t.String()
	}
	lines := []string{t.String(), ""}
	for _, what := range u.Waiting {
		lines = append(lines, "waiting: "+escape.Line(what))
	}
	next := cmp.Or(u.Obstacle, "once no node is to go back, run '"+level.FinalizeCommand+"'")
	return strings.Join(append(lines, "next: "+escape.Line(next)), "\n")
}
