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

// join adds a new node to the cluster, and starts it.
func (r *run) join(ctx context.Context, fault *activeFault) error {
	n, err := r.cluster.Add(ctx)
	if err != nil {
		return err
	}
	fault.nodes, fault.detail = []*cluster.Node{n}, fmt.Sprint("node ", n.ID)
	return n.Start()
}

// drain moves all replicas off a node, and lets them come back.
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

// leave removes a node from the cluster. Its process must then exit without being stopped.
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

// wipe empties n's data directory, and tells the judges to expect that loss.
func (r *run) wipe(n *cluster.Node) error {
	r.load.NewDisk(n.ID)
	r.exits.recordDamage(n)
	return n.Wipe()
}

// retryCommand repeats a command until it succeeds, as an operator would while other faults make it
// fail. After a try with an unknown outcome, the exit code for a failed precondition ("exists
// already", "not found") counts as success, because that try may have taken effect.
func (r *run) retryCommand(ctx context.Context, args ...string) error {
	return r.retryCommandAt(ctx, r.cluster, args...)
}

// retryCommandAt is retryCommand at the given site.
func (r *run) retryCommandAt(ctx context.Context, site *cluster.Cluster, args ...string) error {
	unknown := false
	return r.eventually(ctx, judgeHealing, "flotilla "+strings.Join(args, " "), func(ctx context.Context) error {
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
