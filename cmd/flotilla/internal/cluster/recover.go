package cluster

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// recoveryFlags returns a command's own flags, followed by the flags that all recovery
// commands share.
func recoveryFlags(own ...cli.Flag) []cli.Flag {
	return connect.FlagsWithTimeout(
		"1m",
		"`DURATION` to wait for the checks, and again for each step of the recovery",
		append(own,
			cmdline.Toggle("dry-run", "only check, and show what would be kept and lost"),
			cmdline.Toggle("yes", "confirm the recovery; required without a terminal"),
		)...,
	)
}

// recoverySourceFlags returns the flags that choose the data from which groups are recovered: the
// surviving replicas, the backup, or nothing.
func recoverySourceFlags() []cli.Flag {
	return append([]cli.Flag{
		cmdline.Toggle("accept-empty", "replace a group of kv that has no replica left by an empty one"),
		cmdline.Toggle("accept-loss",
			"go on without the restrictions that a damaged catalog had or the cluster rejects, without a replica that a group needs, "+
				"or without the files of a program's state machine that --accept-empty erases"),
		cmdline.Toggle("without-backup",
			"use only the survivors' data, even if the backup has more; restrictions that cannot be taken from it are lost"),
	}, backup.OwnSourceFlags()...)
}

func lostDiskFlag() cli.Flag {
	return cmdline.Text("lost-disk", "",
		"the nodes whose disk is lost and whose old machine is off, `ID[,ID]`; they keep their ids")
}

func recoverCommand(sh *shell.Shell) *cli.Command {
	gone := cmdline.Text("gone", "", "the permanently lost nodes, `ID[,ID]`; they can never return")
	flags := recoveryFlags(append([]cli.Flag{gone, lostDiskFlag()}, recoverySourceFlags()...)...)
	return &cli.Command{
		Name:   "recover",
		Usage:  "recover from a lost quorum; brings back every keyspace and group without the permanently lost nodes",
		Flags:  flags,
		Action: sh.Action(clusterRecover),
	}
}

// readLostNodes returns the node ids in a flag. Unlike readNodeIDs, it lets an id be repeated. It
// records any error in s, which reports it later.
func readLostNodes(s *cmdline.Settings, flag string) (ids []wire.NodeID) {
	x := s.Find(flag)
	for _, item := range s.Items(x) {
		id, err := strconv.ParseUint(item, 10, 64)
		if err != nil || id == 0 || id > uint64(wire.MaxNodeID) {
			s.Invalid(x, "%.40q is not the id of a node", item)
		}
		ids = append(ids, wire.NodeID(id))
	}
	return ids
}

// recoveryQuestion returns what the operator has to confirm before plan is carried out.
func recoveryQuestion(plan *disaster.Result) string {
	const lose = "lose any writes that no other node has?"
	gone, disks := ops.NodePhrase(plan.Gone), ops.NodePhrase(plan.LostDisks)
	switch {
	case len(plan.Gone) > 0 && len(plan.LostDisks) > 0:
		return fmt.Sprintf("Remove %s permanently, give up the old data of %s, and %s", gone, disks, lose)
	case len(plan.Gone) > 0:
		return fmt.Sprintf("Remove %s permanently, and %s", gone, lose)
	case len(plan.LostDisks) > 0:
		return fmt.Sprintf("Give up the old data of %s, and %s", disks, lose)
	}
	return "Recover these groups, and lose any writes that only their lost replicas had?"
}

// clusterRecover brings a cluster back after it has permanently lost so many nodes that groups have
// no majority. The remaining nodes are the survivors. disaster.Recover does the work:
//
//  1. It checks the survivors and the backup, and makes a plan of what is kept and lost.
//  2. It calls request.Confirm with the plan. With --dry-run, it ends with the plan instead.
//  3. It shuts the lost nodes out of the cluster, and recovers each group.
//
// This function supplies the backup, asks the user for confirmation and prints the outcome.
func clusterRecover(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	request := disaster.Request{
		Gone:          readLostNodes(s, "gone"),
		LostDisks:     readLostNodes(s, "lost-disk"),
		DryRun:        s.On("dry-run"),
		AcceptEmpty:   s.On("accept-empty"),
		AcceptLoss:    s.On("accept-loss"),
		WithoutBackup: s.On("without-backup"),
	}
	yes, source := s.On("yes"), backup.ReadOwnSource(s)
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		bucket := disaster.NewBackup(c.Client, disaster.BackupOptions{
			Source:        source,
			Timeout:       c.Timeout,
			WithoutBackup: request.WithoutBackup,
		})
		defer bucket.Close()

		request.Backup, request.Timeout = bucket, c.Timeout
		// Use c.BaseCtx, which has no timeout, because the timeout applies to each step separately.
		// ShowListing displays the progress of listing the backup until endListing is called.
		ctx, endListing := backup.ShowListing(c.BaseCtx, sh)
		request.Confirm = func(plan *disaster.Result) error {
			endListing()
			if yes {
				return nil
			} else if sh.Interactive {
				// Show the plan. The arguments say that the recovery has not run yet, and that a
				// long table may be cut down to the groups that need attention.
				fmt.Fprintf(sh.Err, "%s\n\n", recoveryText(plan, false, false))
			}
			return sh.Confirm(c.BaseCtx, recoveryQuestion(plan))
		}
		r, err := disaster.Recover(ctx, c.Client, request)
		endListing()
		// A dry run prints the plan, with all groups.
		if hasReport(&request, err) {
			if err := sh.Show(c.Mode, recoveryText(&r, !request.DryRun, request.DryRun), reportOf(&r)); err != nil {
				return err
			}
		}
		return classifyRecoveryError(err)
	})
}

// hasReport reports whether the result of a recovery that has returned err is to be printed. It is
// if only some groups were recovered. A dry run also shows a plan that would be refused, so that
// the operator sees what there is to accept.
func hasReport(q *disaster.Request, err error) bool {
	return err == nil ||
		exit.HasCause[*disaster.IncompleteError](err) ||
		(q.DryRun && exit.HasCause[*disaster.RefusedPlanError](err))
}

// classifyRecoveryError adds an exit code and a hint for the user to an error of disaster.Recover.
func classifyRecoveryError(err error) error {
	stalled, isStalled := errors.AsType[*disaster.StalledError](err)
	clientErr, fromCluster := errors.AsType[*client.Error](err)
	switch {
	case exit.HasCause[*disaster.IncompleteError](err):
		return exit.Named(
			exit.Unhealthy,
			"incomplete",
			err,
			"all other groups serve; do what it says, and repeat the command",
		)
	case errors.Is(err, disaster.ErrBackupUnreadable):
		return exit.Named(exit.Refused, "backup_unreadable", err, disaster.Remedy(err))
	case isStalled:
		return exit.Named(exit.Refused, "possible_loss", err, stalled.Remedy())
	case exit.HasCause[*disaster.BegunError](err):
		// The recovery has failed after it may have changed the cluster. Replace the usual hint,
		// which may say that nothing has changed.
		failed := *exit.Classify(err)
		failed.Hint = "the named nodes may be shut out already: keep them off, and repeat the command"
		return &failed
	case fromCluster && clientErr.Hint == "":
		clientErr.Hint = "list the nodes: flotilla member list"
	}
	return err
}
