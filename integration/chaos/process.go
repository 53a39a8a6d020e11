package main

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/crashpoint"
)

func (r *run) kill(ctx context.Context, x *activeFault) error {
	cluster.Kill(x.nodes...)
	return r.restartLater(ctx, x)
}

// restartLater keeps the nodes of x down for its time, and starts them.
func (r *run) restartLater(ctx context.Context, x *activeFault) error {
	if err := r.holdFault(ctx, x); err != nil {
		return err
	}
	return cluster.Start(x.nodes...)
}

func (r *run) pause(ctx context.Context, x *activeFault) error {
	n := x.nodes[0]
	return errors.Join(n.Signal(syscall.SIGSTOP), r.holdFault(ctx, x), n.Signal(syscall.SIGCONT))
}

// upgrade replaces one node's program as docs/upgrading.md says.
func (r *run) upgrade(ctx context.Context, x *activeFault) error {
	n := x.nodes[0]
	x.detail = "from " + n.Version()
	if err := r.stop(ctx, n); err != nil {
		return err
	}
	n.Upgrade()
	return n.Start()
}

// stop ends n with SIGTERM, and judges how it ends.
func (r *run) stop(ctx context.Context, n *cluster.Node) error {
	bounded, cancel := context.WithTimeout(ctx, r.healTimeout)
	defer cancel()
	err := n.Stop(bounded)
	if err != nil && ctx.Err() == nil {
		r.board.Reject(judgeExits, "%v", err)
		return errRejected
	}
	return err
}

// crashTimeout bounds the wait for a node to pass a crash point. The churn writer makes it pass
// each within a few seconds.
const crashTimeout = 10 * time.Second

// crash has a node kill itself at a crash point. Every other time, the power fails at that
// moment too.
func (r *run) crash(ctx context.Context, x *activeFault) error {
	n := x.nodes[0]
	r.exits.expect(n, x, restart, testbed.Killed)
	if err := n.CrashAt(crashpoint.Point(x.Variant)); err != nil {
		return err
	}
	if x.Kind == schedule.CrashImport {
		r.importAt(ctx, x.nodes)
	}

	x.noEffect = nil != retry(ctx, crashTimeout, func(context.Context) error {
		if n.Running() {
			return errors.New("it runs")
		}
		return nil
	})
	switch {
	case x.noEffect:
		x.detail = "the node did not pass the point"
		return n.CrashAt("")
	case n.Disk.Mounted() && x.rand.IntN(2) == 0:
		return r.forgetUnsynced(ctx, x)
	}
	return r.restartLater(ctx, x)
}

// cutPower kills the nodes, and has their disks forget what was not synced. A sync in memory takes
// microseconds, so the cut would hardly ever meet one. That is why the disks are slowed for a
// moment first.
func (r *run) cutPower(ctx context.Context, x *activeFault) error {
	var errs []error
	for _, n := range x.nodes {
		errs = append(errs, n.Disk.Slow(15*time.Millisecond))
	}
	testbed.Sleep(ctx, 200*time.Millisecond)
	cluster.Kill(x.nodes...)
	for _, n := range x.nodes {
		errs = append(errs, n.Disk.Slow(0))
	}
	return errors.Join(append(errs, r.forgetUnsynced(ctx, x))...)
}

// forgetUnsynced is the power cut of nodes that have ended.
func (r *run) forgetUnsynced(ctx context.Context, x *activeFault) error {
	var losses []string
	for _, n := range x.nodes {
		loss, err := n.Disk.PowerCut()
		if err != nil {
			return err
		}
		losses = append(losses, loss)
	}
	x.detail = "power cut: " + strings.Join(losses, "; ")
	return r.restartLater(ctx, x)
}
