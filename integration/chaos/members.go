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

func (r *run) join(ctx context.Context, x *activeFault) error {
	n, err := r.cluster.Add(ctx)
	if err != nil {
		return err
	}
	x.nodes, x.detail = []*cluster.Node{n}, fmt.Sprint("node ", n.ID)
	return n.Start()
}

// drain moves all replicas off a node, and lets them come back.
func (r *run) drain(ctx context.Context, x *activeFault) error {
	id := strconv.Itoa(x.nodes[0].ID)
	if err := r.retryCommand(ctx, "member", "drain", id, "--wait"); err != nil {
		return err
	}
	if err := r.holdFault(ctx, x); err != nil {
		return err
	}
	return r.retryCommand(ctx, "member", "drain", id, "--undo")
}

// leave removes a node, which must then end by itself.
func (r *run) leave(ctx context.Context, x *activeFault) error {
	n := x.nodes[0]
	r.exits.expect(n, x, stayDown, exitRemoved)
	x.afterStep = func(ctx context.Context) error {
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

func (r *run) loseDisk(ctx context.Context, x *activeFault) error {
	cluster.Kill(x.nodes...)
	if err := r.wipe(x.nodes[0]); err != nil {
		return err
	}
	return r.restartLater(ctx, x)
}

func (r *run) wipe(n *cluster.Node) error {
	r.load.NewDisk(n.ID)
	r.exits.recordDamage(n)
	return n.Wipe()
}

// retryCommand repeats a command until it succeeds, as an operator would while other faults make it
// fail. If a try has had an unknown outcome, "exists already" and "not found" count as success.
func (r *run) retryCommand(ctx context.Context, args ...string) error {
	return r.retryCommandAt(ctx, r.cluster, args...)
}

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
