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
	"flotilla/internal/recovery/disaster"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// recoveryFlags returns own followed by the flags that all recovery commands share.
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

// recoverySourceFlags returns the flags that choose what groups are recovered from.
func recoverySourceFlags() []cli.Flag {
	return append([]cli.Flag{
		cmdline.Toggle("accept-empty", "replace a group of kv that has no replica left by an empty one"),
		cmdline.Toggle("without-backup", "use only the survivors' data, even if the backup has more or cannot be read"),
	}, backup.OwnSourceFlags()...)
}

func recoverCommand(sh *shell.Shell) *cli.Command {
	gone := cmdline.Text("gone", "", "the permanently lost nodes, `ID[,ID]`; they can never return")
	flags := recoveryFlags(append([]cli.Flag{gone}, recoverySourceFlags()...)...)
	return &cli.Command{
		Name:   "recover",
		Usage:  "recover from a lost quorum; brings back every keyspace and group without the permanently lost nodes",
		Flags:  flags,
		Action: sh.Action(clusterRecover),
	}
}

func readGone(s *cmdline.Settings) (gone []wire.NodeID) {
	x := s.Find("gone")
	if x.Value == "" {
		s.Refuse("--gone is required: name the nodes that are gone for good, such as --gone 2,3")
	}
	for _, item := range s.Items(x) {
		id, err := strconv.ParseUint(item, 10, 64)
		if err != nil || id == 0 || id > uint64(wire.MaxNodeID) {
			s.Invalid(x, "%.40q is not the id of a node", item)
		}
		gone = append(gone, wire.NodeID(id))
	}
	return gone
}

// clusterRecover brings a cluster back after it has lost its quorum. Package disaster does the
// work. This function supplies the backup, asks for confirmation and prints the outcome.
func clusterRecover(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	request := disaster.Request{
		Gone:          readGone(s),
		DryRun:        s.On("dry-run"),
		AcceptEmpty:   s.On("accept-empty"),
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
		ctx, endListing := backup.ShowListing(c.BaseCtx, sh)
		request.Confirm = func(plan *disaster.Result) error {
			endListing()
			if yes {
				return nil
			} else if sh.Interactive {
				fmt.Fprintf(sh.Err, "%s\n\n", recoveryText(plan, false, false))
			}
			return sh.Confirm(c.BaseCtx, fmt.Sprintf(
				"Remove nodes %s permanently, and lose any writes that only they have?",
				ops.NodeList(plan.Gone),
			))
		}
		r, err := disaster.Recover(ctx, c, request)
		endListing()
		if err == nil || exit.HasCause[*disaster.IncompleteError](err) {
			if err := sh.Show(c.Mode, recoveryText(&r, !request.DryRun, request.DryRun), reportOf(&r)); err != nil {
				return err
			}
		}
		return classifyRecoveryError(err)
	})
}

// classifyRecoveryError gives an error of disaster.Recover its exit code and its next step.
func classifyRecoveryError(err error) error {
	const unreadableHint = "fix that and repeat the command; to go on with what the survivors have, add --without-backup"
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
		return exit.Named(exit.Refused, "backup_unreadable", err, unreadableHint)
	case exit.HasCause[*disaster.BegunError](err):
		// Replace the usual hint, which may say that nothing has changed.
		failed := *exit.Classify(err)
		failed.Hint = "the named nodes may be shut out already: keep them off, and repeat the command"
		return &failed
	case fromCluster && clientErr.Hint == "":
		clientErr.Hint = "list the nodes: flotilla member list"
	}
	return err
}
