package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/wire"
	"flotilla/server/backup"

	"github.com/urfave/cli/v2"
)

// purgeCommand returns the command "backup purge". from is the help text of its flag --from.
func purgeCommand(sh *shell.Shell, from string) *cli.Command {
	return &cli.Command{
		Name:      "purge",
		ArgsUsage: "NAME",
		Usage:     "remove a deleted keyspace from the backup; otherwise it stays until the retention ends",
		Flags: sourceFlags(from,
			cmdline.Text("tenant", "", "remove the deleted keyspaces of the tenant with this `ID`, as a deletion prints it (default: the name's last tenant)"),
			cmdline.Text("group", "", "remove only the deleted keyspace of this group `ID`"),
			cmdline.Toggle("earlier", "if the name is in use, remove the deleted keyspaces that had it before"),
			cmdline.Toggle("force", "with --from, remove the keyspace even if it was never deleted, as in the backup of a lost cluster"),
			cmdline.Toggle("accept-unchecked",
				"vouch that the places which flotilla cannot check, such as a standby, do not have the data"),
			cmdline.Toggle("yes", "confirm the removal; required without a terminal")),
		Action: sh.Action(backupPurge),
	}
}

// backupPurge removes the data of a deleted tenant from the backup.
//
// The backup stores data by group. A name can belong to several groups over time, and those to
// several tenants. The command purges the groups of one tenant (see purgeChoice), and says which
// others the backup has. It fails while the data may remain elsewhere (see remnants). With --force
// it does not check that the groups are deleted, and refuses only if the cluster still runs.
//
// The command reads and changes the backup directly. c.Client is set only if the backup is that of
// the running cluster.
func backupPurge(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	choice := readPurgeChoice(s)
	yes := s.On("yes")
	return withBackup(ctx, sh, s, func(c connect.Connection, reader *backup.Reader) error {
		plan, err := choice.plan(c, reader)
		search := newSearch(c, reader, &choice, plan)
		if exit.HasCause[nothingToPurge](err) {
			err = search.resume(err)
			if err != nil {
				sh.PrintNotes(aside.AfterPurge(c, plan.subject, plan.gone, nil, nil))
			}
		}
		if err != nil {
			return err
		}

		guard := func() error {
			if len(plan.groups) == 0 || (c.Client == nil && !choice.force) {
				return nil // The backup's own catalog shows the deletion.
			}
			if choice.force {
				if err := checkClusterIsLost(c.BaseCtx, s, reader, plan.groups); err != nil {
					return exit.Classify(err)
				}
			}
			return checkNoOtherWriter(c, reader)
		}
		if !yes && len(plan.groups) > 0 {
			if err := guard(); err != nil {
				return err
			}
			if err := confirmPurge(c.BaseCtx, sh, reader, choice.name, plan.groups); err != nil {
				return err
			}
		}
		if err := guard(); err != nil {
			return err
		}

		var done backup.Purged
		if len(plan.groups) > 0 {
			done, err = reader.Purge(c.BaseCtx, plan.groups)
		}
		if err != nil {
			return classifyPurgeError(err)
		}

		// The purge has not touched the other timelines, so tell the operator about them.
		others, err := reader.OtherTimelines(c.BaseCtx)
		if err != nil {
			return exit.New(exit.Unavailable, err, "this timeline of the backup is purged; check for others: flotilla backup lives")
		}
		sh.PrintNotes(plan.notes)
		sh.PrintNotes(aside.AfterPurge(c, plan.subject, slices.Concat(plan.groups, plan.gone), others, choice.place))

		removed := progress.Size(done.Bytes) + " of " + choice.name + " are removed"
		left, err := search.run()
		if err != nil {
			return exit.Named(exit.Unknown, "purge_incomplete",
				fmt.Errorf("%s, but the search for remaining data has failed: %w", removed, err), "repeat the command")
		}
		sh.PrintNotes(left.describe())
		if err := left.verdict(removed, search.commandToRepeat(), choice.acceptsUnchecked); err != nil {
			return err
		}
		return sh.ShowDone(c.Mode, fmt.Sprintf("%s from this backup: %s (objects deleted: %d, packs rewritten: %d)",
			choice.describeDone(), progress.Size(done.Bytes), done.Objects, done.Packs), done)
	})
}

// confirmPurge shows the history that will be lost, and asks for confirmation. If that history
// cannot be listed, it says so and asks anyway.
func confirmPurge(ctx context.Context, sh *shell.Shell, reader *backup.Reader, name string, toPurge []wire.GroupID) error {
	loss := shell.Loss{
		Question: fmt.Sprintf("Remove keyspace %s (groups %v) from the backup for good?", name, toPurge),
	}
	history, err := describeHistory(ctx, reader, name, toPurge)
	if err != nil {
		loss.Costs = connect.UnknownCost(err)
	}
	loss.Deletions = history
	return sh.ConfirmLoss(ctx, loss)
}

// classifyPurgeError gives the error of a failed purge its exit code and next step.
func classifyPurgeError(err error) error {
	// An ObjectError names a damaged pack. A purge must rewrite each pack without this keyspace,
	// which fails for a damaged one.
	if exit.HasCause[*backup.ObjectError](err) {
		return exit.New(exit.Corrupt, err,
			"all else is purged; this pack may have data of any keyspace, so delete it yourself or wait for the retention")
	}
	if errors.Is(err, context.Canceled) {
		return err
	}
	return exit.New(exit.Unavailable, err, "a part may be purged already: check that you may write and delete there, and repeat the command")
}

// describeHistory describes each stretch of history that the backup has of the groups ids, which
// were keyspaces called name.
func describeHistory(ctx context.Context, r *backup.Reader, name string, ids []wire.GroupID) ([]string, error) {
	spans, err := r.List(ctx, name)
	if err != nil {
		return nil, err
	}

	var history []string
	for _, span := range spans {
		if slices.Contains(ids, span.Group) {
			history = append(history, fmt.Sprintf("the history from %s to %s, %s",
				span.From.Format(TimeLayout), span.To.Format(TimeLayout), progress.Size(span.Bytes)))
		}
	}
	return history, nil
}
