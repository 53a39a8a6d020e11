package keyspace

import (
	"context"

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/textutil"

	"github.com/urfave/cli/v2"
)

// The commands in this file change one property of keyspaces: the quota, whether they are open to
// clients without a certificate, or whether they are suspended. "flotilla apply" can make the same
// changes, and the commands give the same warnings as it does. So each command takes these steps:
//  1. It has the change planned as if it came from apply (planChange). The plan is never carried
//     out, and serves only for its warnings, and to refuse a quota early.
//  2. It turns the warnings into a shell.Loss, the content of a confirmation prompt. With
//     connect.LossOf, the user must confirm first. With connect.WarnAfter, the command asks
//     nothing, and warns once the change is made.
//  3. ConfirmAndRun asks or warns, and makes the change by a direct request.

// asApplyFile returns the input for apply that makes the same change to each named keyspace.
func asApplyFile(change declared.Keyspace, names ...string) (f declared.File) {
	for _, name := range names {
		change.Name = name
		f.Keyspaces = append(f.Keyspaces, change)
	}
	return f
}

// planChange returns the plan for making change to the named keyspaces, which exist.
func planChange(c connect.Connection, change declared.Keyspace, names ...string) *declared.Plan {
	return c.Review(declared.Review, asApplyFile(change, names...))
}

func forceQuotaFlag() cli.Flag {
	return cmdline.Toggle("force", "lower the quota even below the keyspace's size, which stops its writes")
}

// keyspaceQuota serves both "keyspace quota NAME SIZE" and "keyspace set NAME quota SIZE", so it
// takes the size from the last argument.
func keyspaceQuota(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	size := s.Args[len(s.Args)-1]
	quota, err := declared.ParseQuota(size)
	if err != nil {
		s.Refuse("%w", err)
	}
	force := s.On("force")

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		plan := planChange(c, declared.Keyspace{Quota: size, ForceQuota: force}, name)
		if len(plan.Refused) > 0 {
			return exit.Named(exit.Refused, "unsafe", plan.Refused, plan.Refused[0].Advice())
		}
		err := c.ConfirmAndRun(sh, connect.WarnAfter(plan), func(ctx context.Context) error {
			if force {
				return c.ForceKeyspaceQuota(ctx, name, quota)
			}
			return c.SetKeyspaceQuota(ctx, name, quota)
		})
		if err != nil {
			return err
		}
		return sh.ShowDone(
			c.Mode,
			"keyspace "+name+" has a quota of "+quotaText(sh, quota),
			result{Name: name, Quota: quota},
		)
	})
}

// quotaText formats a quota. On a terminal it may use decimal units. Piped output always has binary
// units, because scripts depend on that text.
func quotaText(sh *shell.Shell, quota int64) string {
	if sh.Terminal {
		return textutil.FormatSize(quota)
	}
	return textutil.FormatBinarySize(quota)
}

// keyspaceSetOpen serves "keyspace open", or "keyspace close" if open is false.
func keyspaceSetOpen(ctx context.Context, sh *shell.Shell, s *cmdline.Settings, open bool) error {
	names := shell.ReadKeyspaceNames(s, len(s.Args))
	yes := s.On("yes")
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		err := c.About(sh, yes, names...)
		if err != nil {
			return err
		}
		loss := connect.LossOf(
			planChange(c, declared.Keyspace{Open: &open}, names...),
			"Open "+shell.FormatList(names)+"?",
			yes,
		)
		if !open {
			loss.Question = "Close " + shell.FormatList(names) + "?"
			// loss.Yes skips the question. Do not ask a person at a terminal to confirm a change
			// that locks nobody out now.
			loss.Yes = loss.Yes || (sh.Interactive && !locksOutNow(c, names))
		}
		return sh.ConfirmAndRun(c.BaseCtx, loss, func() error {
			state := openOrClosed(open)
			return eachKeyspace(c, sh, names, state, func(ctx context.Context, c connect.Connection, r *result) error {
				r.Open = &open
				return c.SetKeyspaceOpen(ctx, r.Name, open)
			})
		})
	})
}

// locksOutNow reports whether closing the keyspaces may lock a client out immediately. That happens
// only in a keyspace that has etcd's authentication (Auth) off. The plan from planChange does not
// say whether Auth is on, because finding that out would wake a sleeping keyspace.
func locksOutNow(c connect.Connection, names []string) bool {
	// Effects calls the function for each keyspace, and collects the results that are not empty.
	// Here those are the names of the keyspaces with Auth off.
	return len(c.Effects(func(name string, current ops.AccessSummary) string {
		if current.AuthOn {
			return ""
		}
		return name
	}, names...)) > 0
}

// suspendCommands returns "keyspace suspend", which shuts a keyspace's clients out, and "keyspace
// resume", which lets them in again.
func suspendCommands(sh *shell.Shell) []*cli.Command {
	set := func(suspended bool, state string) cli.ActionFunc {
		return cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
			names := shell.ReadKeyspaceNames(s, len(s.Args))
			return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
				loss := connect.WarnAfter(planChange(c, declared.Keyspace{Suspended: &suspended}, names...))
				return sh.ConfirmAndRun(c.BaseCtx, loss, func() error {
					setAside := c.SetAsideAmong(names)
					return eachKeyspace(c, sh, names, state, func(ctx context.Context, c connect.Connection, r *result) error {
						r.Suspended = &suspended
						if k, found := setAside[r.Name]; found && !suspended {
							return resumeSetAside(c, k, r)
						}
						return c.SetKeyspaceSuspended(ctx, r.Name, suspended)
					})
				})
			})
		})
	}
	return []*cli.Command{
		{
			Name:      "suspend",
			ArgsUsage: "NAME...",
			Usage:     "refuse all clients of keyspaces; data and leases stay",
			Flags:     connect.Flags(),
			Action:    set(true, "suspended"),
		},
		{
			Name:      "resume",
			ArgsUsage: "NAME...",
			Usage:     "undo suspend; leases get their full TTL, and a replaced keyspace no longer expires",
			Flags:     connect.Flags(),
			Action:    set(false, "resumed"),
		},
	}
}
