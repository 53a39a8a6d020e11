package keyspace

import (
	"context"
	"errors"
	"fmt"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"

	"github.com/urfave/cli/v2"
)

func reuseCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "reuse",
		ArgsUsage: "NAME...",
		Usage:     "let a new tenant have a reserved name, once; revokes its certificates, if it has had a keyspace",
		Flags: connect.FlagsWithTimeoutHelp(
			"how long to try for each name, a `DURATION`",
			cmdline.Toggle("keep-certificates", "revoke nothing, because the next keyspace is for the same clients"),
			shell.YesFlag(),
		),
		Action: sh.Action(keyspaceReuse),
	}
}

func keyspaceReuse(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	names := shell.ReadKeyspaceNames(s, len(s.Args))
	keeps := s.On("keep-certificates")
	yes := s.On("yes")
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		state := "free for a new tenant; its certificates stay valid"
		if !keeps {
			state = "free for a new tenant"
			asking, cancel := c.OperationContext()
			warnings := c.RenewalWarnings(asking)
			cancel()
			if err := sh.ConfirmRights(c.BaseCtx, "Continue?", warnings, yes); err != nil {
				return err
			}
		}
		return eachKeyspace(c, sh, names, state, func(ctx context.Context, c connect.Connection, r *result) error {
			reused, err := ops.ReuseName.Call(ctx, c.Client, ops.ReuseRequest{Keyspace: r.Name, KeepCertificates: keeps})
			if e, ok := errors.AsType[*client.Error](err); ok {
				e.Key = r.Name
			}
			r.Reusable, r.Revoked = true, !keeps && !reused.IsUnknown
			if reused.IsUnknown && !keeps {
				r.Warning = fmt.Sprintf("the cluster has no record of a keyspace %s, so nothing was revoked: "+
					"check the name, or revoke its certificates anyway with `flotilla cert revoke "+
					"keyspace:%[1]s`", r.Name)
			}
			return err
		})
	})
}
