package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/chaos/schedule"
)

// This file has the faults of a node's machine, that is, of its disk and its clock. Most of them
// break the disk or the clock, wait for the fault's duration (holdFault), and undo the fault. If
// the node may exit meanwhile, they first call r.exits.expect with the exit code to allow and the
// remedy that brings the node back, such as restart.

// slowDisk delays the calls to a node's disk by 10 to 300 ms.
func (r *run) slowDisk(ctx context.Context, fault *activeFault) error {
	d := fault.nodes[0].Disk
	delay := time.Duration(10+fault.rand.IntN(290)) * time.Millisecond
	if err := d.Slow(delay); err != nil {
		return err
	}
	before := d.Stats()
	err := r.holdFault(ctx, fault)
	fault.recordAffected(d.Stats().Delayed-before.Delayed, fmt.Sprint("were delayed by ", delay))
	return errors.Join(err, d.Slow(0))
}

// recordAffected records how many calls a fault of a disk has affected. One that affected none is
// marked noEffect.
func (fault *activeFault) recordAffected(calls int64, how string) {
	fault.detail = fmt.Sprintf("%d calls %s", calls, how)
	fault.noEffect = calls == 0
}

// hangDisk blocks the calls to a node's disk until the fault ends.
func (r *run) hangDisk(ctx context.Context, fault *activeFault) error {
	d := fault.nodes[0].Disk
	before := d.Stats()
	if err := d.Hang(); err != nil {
		return err
	}
	defer d.Heal()
	err := r.holdFault(ctx, fault)
	fault.recordAffected(d.Stats().Hung-before.Hung, "hung")
	return err
}

// fillDisk fills a node's disk. It leaves either 20 MiB free, which is less than the space that the
// node reserves for its log, or nothing at all. Only in the second case may the node exit: see
// docs/reference/limits.md.
func (r *run) fillDisk(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	// leave is the free space that remains, in bytes.
	leave := int64(20 << 20)
	if fault.rand.IntN(2) == 0 {
		leave = 0
		r.exits.expect(n, fault, restart, exitUnhealthy)
	}
	before := n.Disk.Stats()
	if err := n.Disk.Fill(leave); err != nil {
		return err
	}
	defer n.Disk.Heal()
	err := r.holdFault(ctx, fault)
	fault.detail = fmt.Sprintf("%d MiB were left, and %d calls got ENOSPC",
		leave>>20, n.Disk.Stats().Refused-before.Refused)
	return err
}

// failDisk makes some kinds of calls to a node's disk fail with EIO. A node that cannot write its
// log must exit. It is started again when its disk works.
func (r *run) failDisk(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	choices := []struct {
		calls disk.Calls
		name  string
	}{
		{disk.Syncs, "syncs"},
		{disk.Writes, "writes"},
		{disk.Reads, "reads"},
		{disk.Reads | disk.Writes | disk.Syncs, "of all kinds"},
	}
	failing := choices[fault.rand.IntN(len(choices))]
	r.exits.expect(n, fault, restart, exitUnhealthy)
	before := n.Disk.Stats()
	defer n.Disk.Heal()
	if err := n.Disk.Fail(failing.calls); err != nil {
		return err
	}
	err := r.holdFault(ctx, fault)
	fault.recordAffected(n.Disk.Stats().Failed-before.Failed, "failed: "+failing.name)
	return err
}

// fileKinds maps the variant of a fault to the kind of file that it damages.
var fileKinds = map[string]disk.Kind{
	schedule.CatalogFile:  disk.Catalog,
	schedule.LogFile:      disk.Log,
	schedule.JournalFile:  disk.Journal,
	schedule.SnapshotFile: disk.Snapshot,
	schedule.KeyspaceFile: disk.Keyspace,
	schedule.RecordFile:   disk.Small,
}

// damage flips a bit in a file, or truncates one. The step lasts until the node has read all its
// files, because undetected damage would add to the damage of later steps. A node reads every kind
// of file only when it starts, so it is usually killed before the damage, and started again
// afterwards.
func (r *run) damage(ctx context.Context, fault *activeFault) error {
	// Only snapshots and keyspace files are also damaged under a running node, half of the time.
	mayRun := fault.Variant == schedule.SnapshotFile || fault.Variant == schedule.KeyspaceFile
	running := mayRun && fault.rand.IntN(2) == 0
	if !running {
		cluster.Kill(fault.nodes...)
	}

	var damages []string
	// A scrub is a node's background check of its files, and the node counts the passes that it has
	// completed. scrubs has, for each damaged node, the count to wait for, which proves that a
	// whole pass has run since the damage. That is 1 for a node that is restarted, because it
	// counts from 0.
	scrubs := map[*cluster.Node]float64{}
	for _, n := range fault.nodes {
		corrupt := n.Disk.Flip
		if fault.Kind == schedule.CutFile {
			corrupt = n.Disk.Cut
		}
		if fault.Variant == schedule.CatalogFile {
			r.exits.expect(n, fault, wipeAndJoin, exitCorrupt)
		}

		description, err := corrupt(fileKinds[fault.Variant])
		if errors.Is(err, disk.ErrNoFile) {
			continue
		} else if err != nil {
			return err
		}

		damages = append(damages, fmt.Sprintf("node %d: %s", n.ID, description))
		scrubs[n] = passesAfterRestart
		r.exits.recordDamage(n)
		// The node may discard its data directory and rejoin. DiskMayBeLost tells the load's judges
		// to allow for that. It returns the function that ends the allowance, which is called once
		// the cluster has healed.
		fault.onHealed = append(fault.onHealed, r.load.DiskMayBeLost(n.ID))
		if running {
			// If the node does not answer, passes is 0, and the passes since its start count.
			passes, _ := n.Metric(ctx, scrubPasses)
			scrubs[n] = passes + passesWhileRunning
		}
	}

	fault.detail = strings.Join(damages, "; ")
	fault.noEffect = len(damages) == 0
	fault.afterStep = func(ctx context.Context) error { return r.awaitScrubs(ctx, scrubs) }
	return r.restartLater(ctx, fault)
}

const (
	// scrubPasses is the metric that counts the passes of the scrub since the node's start.
	scrubPasses = "flotilla_scrub_passes_total"
	// passesAfterRestart is the count that proves a whole pass at a node that has started since the
	// damage.
	passesAfterRestart = 1
	// passesWhileRunning is how many more passes a running node must complete. The one that is
	// under way may have missed the damage.
	passesWhileRunning = 2
)

// awaitScrubs waits until each node's count of scrub passes has reached the wanted one.
func (r *run) awaitScrubs(ctx context.Context, wanted map[*cluster.Node]float64) error {
	// A scrub yields to commits, and may slow to 0.5 MiB/s. Each of two passes may have to read the
	// large keyspace, of r.sizeMiB, three times: in its file, in a snapshot and in the log. Six
	// reads of 2 seconds make 12 seconds for each MiB.
	limit := r.healTimeout + time.Duration(r.sizeMiB)*12*time.Second
	for n, want := range wanted {
		if err := r.awaitScrub(ctx, n, want, limit); err != nil {
			return err
		}
	}
	return nil
}

// awaitScrub waits until n's count of scrub passes has reached want.
func (r *run) awaitScrub(ctx context.Context, n *cluster.Node, want float64, limit time.Duration) error {
	what := fmt.Sprintf("node %d checks its files", n.ID)
	return r.eventuallyWithin(ctx, limit, judgeHealing, what, func(ctx context.Context) error {
		if err := r.restartIfDown(n); err != nil {
			return err
		}
		passes, err := n.Metric(ctx, scrubPasses)
		if err != nil {
			return err
		}
		// If the count is below that at the time of the damage, the node has started again since.
		if countAtDamage := want - passesWhileRunning; passes < countAtDamage {
			want = passesAfterRestart
		}
		if passes < want {
			return fmt.Errorf("its scrub has made %v passes of %v", passes, want)
		}
		return nil
	})
}

// jumpClock moves a node's wall clock by anything from a second to some hours. If the clock is set
// back to before the node's certificate became valid, the node may refuse to start, which is
// correct.
func (r *run) jumpClock(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	// The jump is a power of two, from one second to about nine hours.
	by := time.Second << fault.rand.IntN(16)
	if fault.Variant == "back" {
		by = -by
		r.exits.expect(n, fault, restart, exitAuth)
	}
	fault.detail = fmt.Sprint("by ", by)
	fault.noEffect = n.Clock.Processes() == 0
	n.Clock.Jump(by)
	defer n.Clock.Heal()
	return r.holdFault(ctx, fault)
}

// driftClock makes a node's clock run up to three times too fast or too slow.
func (r *run) driftClock(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	rate := 1.1 + float64(fault.rand.IntN(20))/10
	if fault.Variant == "slow" {
		rate = 1 / rate
	} else {
		// A fast clock makes leases expire early. FastClock tells the load's judges to allow for
		// that. It returns the function that ends the allowance, and that function is what is
		// deferred.
		defer r.load.FastClock(rate)()
	}
	fault.detail = fmt.Sprintf("at %.2f times the rate", rate)
	fault.noEffect = n.Clock.Processes() == 0
	if err := n.Clock.Drift(rate); err != nil {
		return err
	}
	defer n.Clock.Heal()
	return r.holdFault(ctx, fault)
}
