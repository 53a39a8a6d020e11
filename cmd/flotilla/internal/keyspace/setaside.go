package keyspace

import (
	"context"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"

	"github.com/urfave/cli/v2"
)

func setAsideCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "set-aside",
		ArgsUsage: "NAME...",
		Usage:     "free the names of keyspaces, and keep their data as NAME-replaced-GROUP until you delete it",
		Flags:     connect.Flags(shell.YesFlag()),
		Action:    sh.Action(keyspaceSetAside),
	}
}

func keyspaceSetAside(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	names := shell.ReadKeyspaceNames(s, len(s.Args))
	loss := shell.Loss{
		Question: "Set " + shell.FormatList(names) + " aside?",
		Costs:    []string{"clients are refused from then on, a link stops, and trusted CAs are dropped; all keys stay"},
		Yes:      s.On("yes"),
	}
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		c, err := c.About(sh, loss.Yes, names...)
		if err != nil {
			return err
		}
		return sh.ConfirmAndRun(c.BaseCtx, loss, func() error {
			return eachKeyspace(c, sh, names, "set aside", func(ctx context.Context, r *result) error {
				reply, err := ops.SetAside.Call(ctx, c, ops.KeyspaceRequest{Keyspace: r.Name})
				r.KeptAs = reply.Name
				return err
			})
		})
	})
}

// noteEndOfExpiry adds to the result of a resumption that the keyspace no longer expires, if it is
// one that was replaced.
func noteEndOfExpiry(ctx context.Context, c connect.Connection, r *result) {
	if !strings.Contains(r.Name, "-replaced-") {
		return
	}
	all, _ := c.Keyspaces(ctx) // the resumption has succeeded, whatever happens here
	isIt := func(k protocol.KeyspaceStatus) bool { return k.Name == r.Name && catalog.IsReplaced(k.Name, k.Group) }
	if !slices.ContainsFunc(all, isIt) {
		return
	}

	upgrade, err := ops.ShowUpgrade.Call(ctx, c, ops.None{})
	isOld := func(n ops.UpgradeNode) bool { return n.Level < level.Version08 }
	if err != nil || (upgrade.Level < level.Version08 && slices.ContainsFunc(upgrade.Nodes, isOld)) {
		r.Warning = r.Name + " may still expire, since nodes before version 0.8 do not end its expiry: " +
			"keep its data with 'flotilla keyspace copy'"
		return
	}
	r.KeptAs = r.Name
}
