package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A command that changes the cluster, such as draining a node, returns once the change is
// committed. The cluster then carries it out in the background. This file has what such commands
// share: waiting for the end of that work (--wait), and printing the result.

// waitPollInterval is how often --wait polls the status.
const waitPollInterval = 200 * time.Millisecond

// waitFor polls the cluster's status and passes it to check, until check reports done or ctx ends.
// It prints check's message whenever that changes. The messages go to stderr, because stdout is for
// the command's result.
func waitFor(
	ctx context.Context,
	c connect.Connection,
	sh *shell.Shell,
	check func(client.Status) (message string, done bool),
) error {
	// The change is already made, so a closed stderr must not end the process.
	stop := shell.SurviveBrokenPipes()
	defer stop()
	last := ""
	for {
		st, err := c.Status(ctx)
		if err != nil {
			return unfinishedError(last, err)
		}
		message, done := check(st)
		if message != last {
			last = message
			fmt.Fprintln(sh.Err, message)
		}
		if done {
			return nil
		}
		if err := syncutil.Sleep(ctx, waitPollInterval); err != nil {
			return unfinishedError(last, err)
		}
	}
}

// unfinishedError returns the error for a change that is committed, but was not seen to finish.
// last is the last message of progress, if there was one. The exit code says that the outcome is
// unknown, because the code for a timeout would tell a script that nothing was changed. "under_way"
// is the error's stable name.
func unfinishedError(last string, err error) error {
	if last != "" {
		err = fmt.Errorf("%s: %w", last, err)
	}
	return exit.Named(
		exit.Unknown,
		"under_way",
		fmt.Errorf("the change is committed, but has not finished yet: %w", err),
		"it continues in the background: check again, or wait longer with --timeout",
	)
}

// printNode prints message. In JSON mode it prints instead the status of the node, as "flotilla
// member list" shows it.
func printNode(ctx context.Context, c connect.Connection, sh *shell.Shell, id wire.NodeID, message string) error {
	return printChange(ctx, c, sh, message, func(st client.Status) any {
		i := slices.IndexFunc(st.Nodes, func(n client.NodeStatus) bool { return n.ID == id })
		if i < 0 {
			return client.NodeStatus{ID: id} // The node that answered does not know this node yet.
		}
		return st.Nodes[i]
	})
}

// printGroup prints message. In JSON mode it prints instead the group, as "flotilla group list"
// shows it.
//
// known is what the command already knows of the group: its id, its name if it is a keyspace, and
// its leader if the command has just learned that. This leader is printed if the status names none,
// as when the answering node has no replica of the group.
func printGroup(
	ctx context.Context,
	c connect.Connection,
	sh *shell.Shell,
	known client.GroupStatus,
	message string,
) error {
	ctx = selection.With(ctx, selection.Groups(known.ID))
	return printChange(ctx, c, sh, message, func(st client.Status) any {
		i := slices.IndexFunc(st.Groups, func(g client.GroupStatus) bool {
			return g.ID == known.ID
		})
		if i < 0 {
			return known
		}
		st.Groups[i].Leader = cmp.Or(st.Groups[i].Leader, known.Leader)
		st.Groups[i].Keyspace = known.Keyspace
		return st.Groups[i]
	})
}

// printChange reports a change that has succeeded. It prints message, or in JSON mode the part of a
// fresh status that pick selects.
func printChange(
	ctx context.Context,
	c connect.Connection,
	sh *shell.Shell,
	message string,
	pick func(client.Status) any,
) error {
	if c.Mode != "json" {
		return sh.ShowDone(c.Mode, message, nil)
	}
	return sh.Done(message, func() error {
		// If this fails, pick gets an empty status, and its result still has the id of the node or
		// group. sh.Done turns the error into a warning, because the change was made.
		st, err := c.Status(ctx)
		return errors.Join(err, shell.PrintJSON(sh.Out, pick(st)))
	})
}
