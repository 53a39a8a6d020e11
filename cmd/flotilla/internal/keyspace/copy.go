package keyspace

import (
	"context"
	"fmt"
	"math"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"

	"github.com/urfave/cli/v2"
)

// keyspaceCopy runs "flotilla keyspace copy NAME NEW". names[0] is the existing keyspace, and
// names[1] the copy to create.
func keyspaceCopy(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	names := shell.ReadKeyspaceNames(s, 2)
	revision := int64(s.Number("revision", 1, math.MaxInt64))
	yes := s.On("yes")
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		err := c.About(sh, yes, names...)
		if err != nil {
			return err
		}
		rights := c.Effects(effectOfCopy, names[0])
		if err := sh.ConfirmRights(c.BaseCtx, "Copy it?", rights, yes); err != nil {
			return err
		}

		p := sh.Progress()
		p.Waiting("the cluster copies it")
		// c.BaseCtx is the command's context without the limit of --timeout.
		copied, err := c.CopyKeyspace(c.BaseCtx, names[0], names[1], revision)
		p.End()
		if err != nil {
			return err
		}

		sh.PrintNotes(copied.Notes)
		return sh.ShowDone(
			c.Mode,
			fmt.Sprintf("keyspace %s is a copy of %s at revision %d", names[1], names[0], copied.Revision),
			result{
				Name:     names[1],
				Group:    copied.Group,
				Revision: copied.Revision,
				Notes:    copied.Notes,
			},
		)
	})
}

// effectOfCopy returns the warning that a copy gets the users and passwords of the original
// keyspace. name and current describe the original. The result is empty if its authentication is
// off.
func effectOfCopy(name string, current ops.AccessSummary) string {
	if !current.AuthOn {
		return ""
	}
	return fmt.Sprintf("the passwords of keyspace %s open the copy too, even after they are changed in %[1]s", name)
}

func copyCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "copy",
		ArgsUsage: "NAME NEW",
		Usage:     "copy a keyspace, with its history, leases, users and quota",
		Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp, shell.YesFlag(), cmdline.Text("revision", "",
			"copy the keys as of revision `N`")),
		Action: sh.Action(keyspaceCopy),
	}
}
