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

// kill kills the fault's nodes, and restarts them when the fault ends.
func (r *run) kill(ctx context.Context, fault *activeFault) error {
	cluster.Kill(fault.nodes...)
	return r.restartLater(ctx, fault)
}

// restartLater keeps the fault's nodes down for the duration of the fault, and then starts them.
func (r *run) restartLater(ctx context.Context, fault *activeFault) error {
	if err := r.holdFault(ctx, fault); err != nil {
		return err
	}
	return cluster.Start(fault.nodes...)
}

// pause stops the process of the fault's node for the duration of the fault.
func (r *run) pause(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	return errors.Join(n.Signal(syscall.SIGSTOP), r.holdFault(ctx, fault), n.Signal(syscall.SIGCONT))
}

// upgrade replaces one node's program as docs/upgrading.md says.
func (r *run) upgrade(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	fault.detail = "from " + n.Version()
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

// crashTimeout bounds the wait for a node to reach a crash point. The churn writer makes a node
// reach each point within a few seconds.
const crashTimeout = 10 * time.Second

// crash has a node kill itself at a crash point. Half the time, the power fails at that moment too.
func (r *run) crash(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	r.exits.expect(n, fault, restart, testbed.Killed)
	if err := n.CrashAt(crashpoint.Point(fault.Variant)); err != nil {
		return err
	}
	if fault.Kind == schedule.CrashImport {
		r.importAt(ctx, fault.nodes)
	}

	stillRuns := retry(ctx, crashTimeout, func(context.Context) error {
		if n.Running() {
			return errors.New("it runs")
		}
		return nil
	})
	fault.noEffect = stillRuns != nil
	switch {
	case fault.noEffect:
		fault.detail = "the node did not pass the point"
		// Remove the crash point.
		return n.CrashAt("")
	case n.Disk.Mounted() && fault.rand.IntN(2) == 0:
		return r.forgetUnsynced(ctx, fault)
	}
	return r.restartLater(ctx, fault)
}

// cutPower kills the nodes, and has their disks forget what was not synced. A sync in memory takes
// microseconds, so the cut would hardly ever meet one. That is why the disks are slowed for a
// moment first.
func (r *run) cutPower(ctx context.Context, fault *activeFault) error {
	var errs []error
	for _, n := range fault.nodes {
		errs = append(errs, n.Disk.Slow(15*time.Millisecond))
	}
	testbed.Sleep(ctx, 200*time.Millisecond)
	cluster.Kill(fault.nodes...)
	for _, n := range fault.nodes {
		errs = append(errs, n.Disk.Slow(0))
	}
	return errors.Join(append(errs, r.forgetUnsynced(ctx, fault))...)
}

// forgetUnsynced makes the disks of the fault's nodes lose what was not synced, and restarts the
// nodes later. Their processes must have ended.
func (r *run) forgetUnsynced(ctx context.Context, fault *activeFault) error {
	var losses []string
	for _, n := range fault.nodes {
		loss, err := n.Disk.PowerCut()
		if err != nil {
			return err
		}
		losses = append(losses, loss)
	}
	fault.detail = "power cut: " + strings.Join(losses, "; ")
	return r.restartLater(ctx, fault)
}
