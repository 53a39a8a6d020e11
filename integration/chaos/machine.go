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

func (r *run) slowDisk(ctx context.Context, x *activeFault) error {
	d, delay := x.nodes[0].Disk, time.Duration(10+x.rand.IntN(290))*time.Millisecond
	if err := d.Slow(delay); err != nil {
		return err
	}
	before := d.Stats()
	err := r.holdFault(ctx, x)
	x.recordAffected(d.Stats().Delayed-before.Delayed, fmt.Sprint("were delayed by ", delay))
	return errors.Join(err, d.Slow(0))
}

// recordAffected records how many calls a fault of a disk has affected. One that affected none is
// marked noEffect.
func (x *activeFault) recordAffected(calls int64, how string) {
	x.detail = fmt.Sprintf("%d calls %s", calls, how)
	x.noEffect = calls == 0
}

func (r *run) hangDisk(ctx context.Context, x *activeFault) error {
	d := x.nodes[0].Disk
	before := d.Stats()
	if err := d.Hang(); err != nil {
		return err
	}
	defer d.Heal()
	err := r.holdFault(ctx, x)
	x.recordAffected(d.Stats().Hung-before.Hung, "hung")
	return err
}

// fillDisk leaves either less than the reserve of the log, or nothing. Only the second may halt the
// node: see docs/reference/limits.md.
func (r *run) fillDisk(ctx context.Context, x *activeFault) error {
	n, leave := x.nodes[0], int64(20<<20)
	if x.rand.IntN(2) == 0 {
		leave = 0
		r.exits.expect(n, x, restart, exitUnhealthy)
	}
	before := n.Disk.Stats()
	if err := n.Disk.Fill(leave); err != nil {
		return err
	}
	defer n.Disk.Heal()
	err := r.holdFault(ctx, x)
	x.detail = fmt.Sprintf("%d MiB were left, and %d calls got ENOSPC",
		leave>>20, n.Disk.Stats().Refused-before.Refused)
	return err
}

// failDisk answers calls with EIO. A node whose commit fails must end, and is started again when
// its disk works.
func (r *run) failDisk(ctx context.Context, x *activeFault) error {
	n, i := x.nodes[0], x.rand.IntN(4)
	calls := []disk.Calls{disk.Syncs, disk.Writes, disk.Reads, disk.Reads | disk.Writes | disk.Syncs}[i]
	r.exits.expect(n, x, restart, exitUnhealthy)
	before := n.Disk.Stats()
	defer n.Disk.Heal()
	if err := n.Disk.Fail(calls); err != nil {
		return err
	}
	err := r.holdFault(ctx, x)
	x.recordAffected(
		n.Disk.Stats().Failed-before.Failed,
		"failed: "+[]string{"syncs", "writes", "reads", "of all kinds"}[i],
	)
	return err
}

var fileKinds = map[string]disk.Kind{
	schedule.CatalogFile:  disk.Catalog,
	schedule.LogFile:      disk.Log,
	schedule.JournalFile:  disk.Journal,
	schedule.SnapshotFile: disk.Snapshot,
	schedule.KeyspaceFile: disk.Keyspace,
	schedule.RecordFile:   disk.Small,
}

// damage flips a bit or cuts a file. The step does not end before the node has read all its files,
// because damage that is yet to be found would add to that of later steps. Only a start reads every
// kind of file, so most damage meets a node that is down.
func (r *run) damage(ctx context.Context, x *activeFault) error {
	running := (x.Variant == schedule.SnapshotFile || x.Variant == schedule.KeyspaceFile) && x.rand.IntN(2) == 0
	if !running {
		cluster.Kill(x.nodes...)
	}

	var damages []string
	// the count of passes that shows a whole pass since the damage
	scrubs := map[*cluster.Node]float64{}
	for _, n := range x.nodes {
		corrupt := n.Disk.Flip
		if x.Kind == schedule.CutFile {
			corrupt = n.Disk.Cut
		}
		if x.Variant == schedule.CatalogFile {
			r.exits.expect(n, x, wipeAndJoin, exitCorrupt)
		}

		description, err := corrupt(fileKinds[x.Variant])
		if errors.Is(err, disk.ErrNoFile) {
			continue
		} else if err != nil {
			return err
		}

		damages = append(damages, fmt.Sprintf("node %d: %s", n.ID, description))
		scrubs[n] = 1
		r.exits.recordDamage(n)
		x.onHealed = append(x.onHealed, r.load.DiskMayBeLost(n.ID)) // it may give up its directory
		if running {
			// without an answer, two passes since its start will have to do
			passes, _ := n.Metric(ctx, scrubPasses)
			scrubs[n] = passes + 2
		}
	}

	x.detail = strings.Join(damages, "; ")
	x.noEffect = len(damages) == 0
	x.afterStep = func(ctx context.Context) error { return r.awaitScrubs(ctx, scrubs) }
	return r.restartLater(ctx, x)
}

const scrubPasses = "flotilla_scrub_passes_total"

func (r *run) awaitScrubs(ctx context.Context, wanted map[*cluster.Node]float64) error {
	// A scrub yields to commits, down to 0.5 MiB/s. Each of two passes may meet the large keyspace
	// in a file, a snapshot and the log.
	limit := r.healTimeout + time.Duration(r.sizeMiB)*12*time.Second
	for n, want := range wanted {
		err := r.eventuallyWithin(
			ctx,
			limit,
			judgeHealing,
			fmt.Sprintf("node %d checks its files", n.ID),
			func(ctx context.Context) error {
				if err := r.restartIfDown(n); err != nil {
					return err
				}
				passes, err := n.Metric(ctx, scrubPasses)
				if err == nil && passes < want-2 { // it has rejoined, and counts from 0
					want = 1
				}
				if err == nil && passes < want {
					err = fmt.Errorf("its scrub has made %v passes of %v", passes, want)
				}
				return err
			},
		)
		if err != nil {
			return err
		}
	}
	return nil
}

// jumpClock moves the wall clock by a second to some hours. A node that starts before its
// certificate begins rightly refuses to.
func (r *run) jumpClock(ctx context.Context, x *activeFault) error {
	n, by := x.nodes[0], time.Second<<x.rand.IntN(16)
	if x.Variant == "back" {
		by = -by
		r.exits.expect(n, x, restart, exitAuth)
	}
	x.detail, x.noEffect = fmt.Sprint("by ", by), n.Clock.Processes() == 0
	n.Clock.Jump(by)
	defer n.Clock.Heal()
	return r.holdFault(ctx, x)
}

func (r *run) driftClock(ctx context.Context, x *activeFault) error {
	n, rate := x.nodes[0], 1.1+float64(x.rand.IntN(20))/10
	if x.Variant == "slow" {
		rate = 1 / rate
	} else {
		defer r.load.FastClock(rate)() // leases end sooner by that clock
	}
	x.detail, x.noEffect = fmt.Sprintf("at %.2f times the rate", rate), n.Clock.Processes() == 0
	if err := n.Clock.Drift(rate); err != nil {
		return err
	}
	defer n.Clock.Heal()
	return r.holdFault(ctx, x)
}
