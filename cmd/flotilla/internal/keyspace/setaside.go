package keyspace

import (
	"context"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"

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
		err := c.About(sh, loss.Yes, names...)
		if err != nil {
			return err
		}
		return sh.ConfirmAndRun(c.BaseCtx, loss, func() error {
			return eachKeyspace(c, sh, names, "set aside", func(ctx context.Context, c connect.Connection, r *result) error {
				reply, err := ops.SetAside.Call(ctx, c, ops.KeyspaceRequest{Keyspace: r.Name})
				r.KeptAs = reply.Name
				return err
			})
		})
	})
}
