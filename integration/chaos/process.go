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
	"flotilla/internal/sys/crashpoint"
)

// This file has the faults of a node's process: it is killed, paused, upgraded, crashed at a chosen
// place, or loses power.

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

// upgrade stops one node gracefully and starts it with the new program, as docs/upgrading.md
// describes.
func (r *run) upgrade(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	fault.detail = "from " + n.Version()
	if err := r.stop(ctx, n); err != nil {
		return err
	}
	n.Upgrade()
	return n.Start()
}

// stop ends n with SIGTERM. If n does not exit properly and in time, stop records that as a failure
// of the run on r.board, and returns errRejected.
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

// crashTimeout limits the wait for a node to reach a crash point. The run has a background writer
// (churnWriter) that keeps the storage busy, so a node normally reaches each point within a few
// seconds.
const crashTimeout = 10 * time.Second

// crash has a node kill itself at a crash point, which is a named place in its code. fault.Variant
// is that name. Half the time, the power fails at that moment too, if the node has a
// simulated disk.
func (r *run) crash(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	r.exits.expect(n, fault, restart, testbed.Killed)
	if err := n.CrashAt(crashpoint.Point(fault.Variant)); err != nil {
		return err
	}
	// The node reaches these points only during the import of a keyspace, so run one.
	if fault.Kind == schedule.CrashImport {
		r.importAt(ctx, fault.nodes)
	}

	// Wait for the node to exit. The result is an error if it has not.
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

// cutPower kills the nodes, and has their disks forget what was not synced. The simulated disks are
// in memory, where a sync takes microseconds, so the cut would hardly ever interrupt one. That is
// why the disks are slowed for a moment first.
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
