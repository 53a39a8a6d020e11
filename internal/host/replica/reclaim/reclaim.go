// Package reclaim frees the disk space that a node can do without, while its disk is nearly full.
// Normally, dead log entries and outdated snapshots are removed only as later writes push them out,
// but a full disk refuses those writes. On any disk, the package also removes what deleted groups
// and compactions have left behind, every few minutes.
package reclaim

import (
	"context"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

const (
	// lowSpaceBytes is the free space below which a node frees what it can do without, even if it
	// hosts no keyspace. It is twice the 128 MiB that the snapshot store leaves free for the log.
	lowSpaceBytes = 256 << 20
	// A node checks its free space every reclaimInterval. If a round of freeing space was slow, the
	// node sleeps reclaimBackoffFactor times as long as the round took, up to maxReclaimBackoff.
	reclaimInterval      = 500 * time.Millisecond
	reclaimBackoffFactor = 4
	maxReclaimBackoff    = 10 * time.Second
	// A keyspace gets an early snapshot if that saves at least minSaving bytes, and at least
	// 1/savingDivisor of its size.
	minSaving     = 1 << 20
	savingDivisor = 4
	// The timeout for a snapshot is snapshotTimeout, plus one second for every minSnapshotRate
	// bytes of the state. A round that has lasted for snapshotTimeout begins no further snapshot.
	// So a stuck machine, or snapshots that find no space, delay nothing else for long.
	snapshotTimeout = 2 * time.Second
	minSnapshotRate = 8 << 20
	// A node tidies up every tidyInterval. If at least busyBytes were written to the log during
	// that interval, the log is left alone: further writes will soon free its space, and shrinking
	// it, which copies entries, would slow those writes. Otherwise the log is shrunk in steps, with
	// shrinkPause between them to let commits through.
	tidyInterval = 5 * time.Minute
	busyBytes    = 128 << 20
	shrinkPause  = 20 * time.Millisecond
)

// Headroom returns how many more bytes the disk of dir can take before a Reclaimer acts. It may be
// negative.
func Headroom(dir string) (int64, error) {
	free, err := fileutil.FreeSpace(dir)
	return free - lowSpaceBytes, err
}

// Engine is the part of multiraft.Engine that replaces a log by a snapshot. Such a snapshot is
// either a full copy of the state, or a reference to the keyspace's own file.
//   - WouldRefer reports whether a snapshot of a state of size bytes would be a reference.
//   - MakeAnySnapshot takes a snapshot of either kind.
//   - DropTail discards the group's log up to its newest snapshot.
type Engine interface {
	GroupStatus(wire.GroupID) (multiraft.GroupStatus, bool)
	WouldRefer(id wire.GroupID, size int64) bool
	MakeAnySnapshot(context.Context, wire.GroupID) (wire.Snapshot, error)
	DropTail(wire.GroupID)
}

// Reclaimer frees the disk space of one node. All fields are required.
//
// While space is short, each round of Run does two things:
//  1. dropDead removes what is of no use any more. A log entry is dead if its group has discarded
//     it, as after a snapshot, but it still takes space in a file that all groups share.
//  2. shrinkKeyspaces takes snapshots ahead of time, which makes more entries dead. A snapshot is
//     either a full copy of the keyspace, or a reference to the keyspace's own file. A reference
//     takes no space.
//
// Every few minutes, whatever the free space, tidy does a lighter cleanup.
type Reclaimer struct {
	// Dir is the directory of Log.
	Dir       string
	Log       *logstore.Store
	Snapshots *snapshotstream.Store
	// Reader is used to look up the index and the size of a group's newest snapshot.
	Reader *snapshotstream.Shelf
	Engine Engine
	// SizesIfLowOnSpace returns the size of each local keyspace if disk space is so low that their
	// growth may soon be refused. Otherwise it returns nil.
	SizesIfLowOnSpace func() (sizes map[wire.GroupID]int64)
	// Advance adds an entry without effect to a group's log, so that the group's applied
	// index rises.
	Advance func(context.Context, wire.GroupID) error
	// Reverted returns an error if the data directory was replaced with an older copy of itself.
	// Nothing is removed from the directory then.
	Reverted func() error
	// Deleted reports whether a group has been deleted, according to the catalog.
	Deleted func(wire.GroupID) bool
}

// Run watches the disk until ctx ends.
func (r *Reclaimer) Run(ctx context.Context) {
	lastTidy, writtenAtLastTidy := time.Now(), r.Log.Stats().BlobBytes
	for backoff := reclaimInterval; ticks.Sleep(ctx, backoff) == nil; {
		// Tidy up every few minutes. BlobBytes counts the bytes that were ever written to the log.
		if time.Since(lastTidy) >= tidyInterval && r.Reverted() == nil {
			r.tidy(ctx, r.Log.Stats().BlobBytes-writtenAtLastTidy)
			lastTidy, writtenAtLastTidy = time.Now(), r.Log.Stats().BlobBytes
		}
		began := time.Now()
		// Free all that can be freed if space is short, either for the keyspaces or for the log.
		sizes := r.SizesIfLowOnSpace()
		headroom, err := Headroom(r.Dir)
		short := sizes != nil || (err == nil && headroom < 0)
		if short && r.Reverted() == nil {
			r.dropDead(ctx)
			r.shrinkKeyspaces(ctx, sizes)
		}
		backoff = max(reclaimInterval, reclaimBackoffFactor*time.Since(began))
		backoff = min(backoff, maxReclaimBackoff).Round(ticks.Interval)
	}
}

// tidy frees the snapshot store's records of deleted groups, and shrinks the log unless it is busy.
// written is the number of bytes written to the log since the last call.
func (r *Reclaimer) tidy(ctx context.Context, written uint64) {
	r.Snapshots.Forget(r.Deleted)
	// Shrink does one step of the work, and reports whether more remains.
	for written < busyBytes && r.Log.Shrink() && syncutil.Sleep(ctx, shrinkPause) == nil {
	}
}

// dropDead removes dead log entries, and the old snapshots from which the log cannot continue.
func (r *Reclaimer) dropDead(ctx context.Context) {
	for _, id := range r.Snapshots.Groups() {
		if s, found := r.Log.State(id); found && s.Err == nil {
			// s.First is the first index in the group's log. A snapshot below s.First-1 is useless,
			// because the entries that follow it are gone. Trim always keeps the newest snapshot.
			r.Snapshots.Trim(id, s.First-1)
		}
	}
	for more := true; more && ctx.Err() == nil; {
		more = r.Log.Reclaim()
	}
}

// shrinkKeyspaces takes a new snapshot of each keyspace whose snapshot and log are much larger than
// its present size, as after a compaction. It takes one snapshot at a time, because the node keeps
// enough disk space free for only one.
func (r *Reclaimer) shrinkKeyspaces(ctx context.Context, sizes map[wire.GroupID]int64) {
	began := time.Now()
	for id, size := range sizes { // in random order, so that none is always last
		if ctx.Err() != nil || time.Since(began) > snapshotTimeout {
			return
		}
		// The saving is the size of the present snapshot file and of the group's log, less the size
		// of the new snapshot. A full copy is as large as the keyspace.
		newest, fileBytes, _ := r.Reader.Newest(id)
		saving := fileBytes + r.Log.LiveBytes(id)
		useReference := r.Engine.WouldRefer(id, size)
		if !useReference { // a reference takes no space
			saving -= size
		}
		if saving < max(minSaving, size/savingDivisor) {
			continue
		}

		snapshotCtx, cancel := context.WithTimeout(ctx, snapshotTimeout+time.Duration(size/minSnapshotRate)*time.Second)
		// A new snapshot replaces the newest one only if an entry has been applied in between. An
		// idle keyspace applies none. So make it apply one, if a reference can then take the place
		// of the full copy.
		if s, _ := r.Engine.GroupStatus(id); useReference && s.Applied == newest.Index {
			_ = r.Advance(snapshotCtx, id) // the next round tries again
		}
		_, _ = r.Engine.MakeAnySnapshot(snapshotCtx, id) // the engine logs a failure
		cancel()
		// The log normally keeps some entries from before the snapshot. Drop those too.
		r.Engine.DropTail(id)
	}
}
