package keyspaces

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/budget"
	"flotilla/mvcc/watch"
)

const (
	// sharedBatchTTL is how long a batch stays for other streams. Clients that resume together ask
	// for the same batches, and all streams meet a large revision at the same moment.
	sharedBatchTTL = time.Second
	// sharedMemoryDivisor is the fraction of a keyspace's memory limit up to which batches stay.
	sharedMemoryDivisor = 4
	// batchOverhead is the memory of a batch without events.
	batchOverhead = 512
	// maxSearched is how many of the newest batches are searched for one that serves a request for
	// another revision.
	maxSearched = 512
)

// sharedBatches has the batches that the streams of a keyspace are reading or have just read.
//
// No stream waits for another's client: a batch leaves when its time is up or newer ones need its
// memory, and a stream that comes later reads it again. Nor does one wait for another's memory,
// because a stream has reserved memory before it asks for a batch.
type sharedBatches struct {
	mu    sync.Mutex
	byKey map[batchKey]*sharedBatch
	kept  []*sharedBatch // those that were read, oldest first
	bytes int64          // their sum
}

// batchKey has the compact revision, so that no batch is shared across a compaction.
type batchKey struct {
	historyRequest
	compacted int64
}

type sharedBatch struct {
	key  batchKey
	read chan struct{} // closed once history and err are set
	history
	err error
	// leapFailed says that the replica has given up its search for the ranges of key, and has
	// answered with all events.
	leapFailed bool
	// While it is kept.
	reservation *budget.Reservation
	expiry      *time.Timer
}

// readShared is read for a stream. The events must not be changed. The caller has reserved memory
// for them. If it passes its reservation, a batch that stays for others takes its memory
// from there.
func (f *Feed) readShared(ctx context.Context, q historyRequest, reservation *budget.Reservation) (history, error) {
	all, key := &f.shared, batchKey{q, f.LocalPosition().Compacted}
	all.mu.Lock()
	b, found := all.byKey[key]
	if !found {
		b = &sharedBatch{key: key, read: make(chan struct{})}
		all.byKey[key] = b
	}

	all.mu.Unlock()
	if !found {
		f.fill(ctx, b, reservation)
	}

	select {
	case <-b.read:
		return b.history, b.err
	case <-ctx.Done():
		return history{}, ctx.Err()
	}
}

// fill reads b, and releases the streams that wait for it.
func (f *Feed) fill(ctx context.Context, b *sharedBatch, reservation *budget.Reservation) {
	var kept *budget.Reservation
	defer close(b.read)
	defer func() { f.keepBatch(b, kept) }()
	defer f.node.guard.Recover(f.group, "reading the history", &b.err)

	b.err = f.catchUps.Acquire(ctx, 1)
	if b.err == nil {
		defer f.catchUps.Release(1)
		b.history = f.shared.tailFor(b.key)
		if !b.Empty() { // only now, because other reads have ended during the wait
			return
		}
		q := b.key.historyRequest
		if f.shared.leapHasFailed(b.key) {
			// This is how a replica answers when its search gives up. It is not kept, or it would
			// count as another failure.
			q.ranges, q.maxBytes = "", minBatch
			b.history, b.err = f.read(ctx, q)
			return
		}
		b.history, b.err = f.read(ctx, q)
		b.leapFailed = q.ranges != "" && !b.leapt && b.From >= b.Compacted
	}
	kept = f.reserveToKeep(b, reservation)
}

// tailFor answers a request with the end of a kept batch that has the same ranges and contains its
// revision, or else with an empty batch. The stream's next request is then that of the batch's
// reader. So streams that begin at different revisions fall into step.
func (all *sharedBatches) tailFor(key batchKey) history {
	all.mu.Lock()
	defer all.mu.Unlock()
	h := history{Batch: watch.Batch{From: key.from}}
	if key.skip > 0 {
		return h
	}
	for b := range all.like(key) {
		if b.From <= key.from && b.Through >= max(key.from, h.Through) {
			h = b.history
		}
	}
	first, _ := slices.BinarySearchFunc(h.Events, key.from, func(e watch.Event, from int64) int {
		return cmp.Compare(e.Revision, from)
	})
	h.From, h.Events = key.from, h.Events[first:]
	return h
}

// leapHasFailed reports whether a replica has just given up its search for the ranges of key. Each
// stream with those ranges would pay for such a search again. One that is more than twice as far
// behind gets its own, because a longer history is worth a longer search.
func (all *sharedBatches) leapHasFailed(key batchKey) bool {
	if key.ranges == "" {
		return false
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	for b := range all.like(key) {
		if b.leapFailed && b.revision-key.from <= 2*(b.revision-b.From) {
			return true
		}
	}
	return false
}

// like yields the newest kept batches whose requests differ from key at most in the revision. The
// caller holds the lock.
func (all *sharedBatches) like(key batchKey) iter.Seq[*sharedBatch] {
	return func(yield func(*sharedBatch) bool) {
		for _, b := range all.kept[max(len(all.kept)-maxSearched, 0):] {
			key.from = b.From
			if key == b.key && !yield(b) {
				return
			}
		}
	}
}

// reserveToKeep returns the reservation with which b may stay, or nil.
func (f *Feed) reserveToKeep(b *sharedBatch, readers *budget.Reservation) *budget.Reservation {
	size := int64(batchOverhead + len(b.key.ranges) + memoryOf(b.Events))
	if b.err != nil || b.Empty() || f.memory.StarvesOthers() {
		return nil
	}
	if readers != nil {
		return readers.Split(size)
	}
	if reservation := f.memory.Reservation(); reservation.TryTakeOptional(size) {
		return reservation
	}
	return nil
}

// keepBatch keeps a batch that was read, or drops it if it has no reservation.
func (f *Feed) keepBatch(b *sharedBatch, reservation *budget.Reservation) {
	all := &f.shared
	all.mu.Lock()
	defer all.mu.Unlock()
	if reservation == nil {
		delete(all.byKey, b.key)
		return
	}

	b.reservation, all.kept, all.bytes = reservation, append(all.kept, b), all.bytes+reservation.Size()
	b.expiry = time.AfterFunc(sharedBatchTTL, func() {
		defer f.node.guard.Recover(f.group, panicLabelFeed, nil)
		all.mu.Lock()
		defer all.mu.Unlock()
		all.drop(b)
	})
	for all.bytes > reservation.Account().MaxReservation()/sharedMemoryDivisor {
		all.drop(all.kept[0])
	}
}

// drop forgets b if it is still kept. The caller holds the lock.
func (all *sharedBatches) drop(b *sharedBatch) {
	if i := slices.Index(all.kept, b); i >= 0 {
		all.kept, all.bytes = slices.Delete(all.kept, i, i+1), all.bytes-b.reservation.Size()
		delete(all.byKey, b.key)
		b.expiry.Stop()
		b.reservation.Close()
	}
}
