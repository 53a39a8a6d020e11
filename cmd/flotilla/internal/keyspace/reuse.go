package keyspace

import (
	"context"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"

	"github.com/urfave/cli/v2"
)

func reuseCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "reuse",
		ArgsUsage: "NAME...",
		Usage:     "let a new tenant have a reserved name, once; revokes the certificates that were issued for it",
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
	options := client.ReuseOptions{KeepCertificates: s.On("keep-certificates")}
	yes := s.On("yes")
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		state := "free for a new tenant; its certificates stay valid"
		if !options.KeepCertificates {
			state = "free for a new tenant; its certificates are revoked, so issue new ones"
			asking, cancel := c.OperationContext()
			warnings := c.RenewalWarnings(asking)
			cancel()
			if err := sh.ConfirmRights(c.BaseCtx, "Continue?", warnings, yes); err != nil {
				return err
			}
		}
		return eachKeyspace(c, sh, names, state, func(ctx context.Context, c connect.Connection, r *result) error {
			r.Reusable, r.Revoked = true, !options.KeepCertificates
			return c.ReuseKeyspaceName(ctx, r.Name, options)
		})
	})
}
