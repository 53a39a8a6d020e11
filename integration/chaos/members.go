package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
)

// This file has the faults that change the cluster's members or their disks: a node joins, is
// drained, leaves, or loses its data directory. It also has retryCommand, with which all faults run
// flotilla's commands.

// join adds a new node to the cluster, and starts it.
func (r *run) join(ctx context.Context, fault *activeFault) error {
	n, err := r.cluster.Add(ctx)
	if err != nil {
		return err
	}
	fault.nodes, fault.detail = []*cluster.Node{n}, fmt.Sprint("node ", n.ID)
	return n.Start()
}

// drain moves all replicas off a node, waits for the duration of the fault, and then lets them
// come back.
func (r *run) drain(ctx context.Context, fault *activeFault) error {
	id := strconv.Itoa(fault.nodes[0].ID)
	if err := r.retryCommand(ctx, "member", "drain", id, "--wait"); err != nil {
		return err
	}
	if err := r.holdFault(ctx, fault); err != nil {
		return err
	}
	return r.retryCommand(ctx, "member", "drain", id, "--undo")
}

// leave removes a node from the cluster. Its process must then exit on its own, with the code
// exitRemoved, and is not restarted. When all faults of the step have ended, leave's afterStep
// waits for that exit, checks the node's log a last time, and releases its disk.
func (r *run) leave(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	r.exits.expect(n, fault, stayDown, exitRemoved)
	fault.afterStep = func(ctx context.Context) error {
		err := r.eventually(
			ctx,
			judgeHealing,
			fmt.Sprintf("node %d ends after its removal", n.ID),
			func(context.Context) error {
				if n.Running() {
					return errors.New("it runs")
				}
				return nil
			},
		)
		if err != nil {
			return err
		}
		return errors.Join(r.searchLog(n), r.cluster.Retire(n))
	}
	return r.retryCommand(ctx, "member", "remove", strconv.Itoa(n.ID), "--wait")
}

// loseDisk kills a node, and restarts it later with an empty data directory.
func (r *run) loseDisk(ctx context.Context, fault *activeFault) error {
	cluster.Kill(fault.nodes...)
	if err := r.wipe(fault.nodes[0]); err != nil {
		return err
	}
	return r.restartLater(ctx, fault)
}

// wipe empties n's data directory. It first tells the load, which checks the nodes' answers, and
// r.exits, so that they do not reject the run for that loss of data.
func (r *run) wipe(n *cluster.Node) error {
	r.load.NewDisk(n.ID)
	r.exits.recordDamage(n)
	return n.Wipe()
}

// retryCommand repeats a flotilla command until it succeeds, as an operator would while other
// faults make it fail. A try whose outcome is unknown may have taken effect. After such a try, the
// exit code for a failed precondition ("exists already", "not found") therefore counts as success.
func (r *run) retryCommand(ctx context.Context, args ...string) error {
	return r.retryCommandAt(ctx, r.cluster, args...)
}

// retryCommandAt is like retryCommand, but sends the command to site, which may be another cluster
// than the run's main one.
func (r *run) retryCommandAt(ctx context.Context, site *cluster.Cluster, args ...string) error {
	unknown := false
	return r.eventually(ctx, judgeHealing, "flotilla "+strings.Join(args, " "), func(ctx context.Context) error {
		// First restart the nodes that are due to come back, since the command may need them.
		if err := r.restartDue(); err != nil {
			return err
		}
		err := site.Command(ctx, site.Members(), args...)
		code := testbed.ExitCode(err)
		unknown = unknown || code == exitUnknown
		if unknown && code == exitPrecondition {
			return nil
		}
		return err
	})
}
