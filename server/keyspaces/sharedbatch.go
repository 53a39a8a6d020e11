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
	// sharedBatchTTL is how long a batch stays in the cache for other streams. A short time is
	// enough, because streams need the same batch at about the same moment. That happens when their
	// clients resume together, or when a revision is so large that every stream must read it in
	// several parts.
	sharedBatchTTL = time.Second
	// sharedMemoryDivisor bounds the cache to a quarter of the keyspace's memory limit.
	sharedMemoryDivisor = 4
	// batchOverhead is the memory of a batch without events.
	batchOverhead = 512
	// maxSearched is how many of the newest batches similarBatches searches.
	maxSearched = 512
)

// sharedBatches is a short-lived cache of a keyspace's history. It belongs to the Feed, which reads
// the history for all watches of the keyspace. A watch stream that is behind reads the events that
// it lacks in batches. A batch (type history) has the events of the revisions From to Through. Many
// streams often need the same batch, and the cache lets them share one read:
//
//  1. The first stream that asks for a batch enters it in byKey, and reads it (fill).
//  2. Other streams with the same request wait for that read.
//  3. If there is memory for it, the batch is then kept for sharedBatchTTL.
//
// A request may name the ranges of keys that the stream watches. The replica then tries a leap: it
// searches its index for the events of only those ranges. If that search costs too much, the
// replica gives it up, and answers with the events of all keys.
//
// A slow client cannot hold up other streams. A batch is dropped when its time is up or newer
// batches need its memory, even if some stream has yet to get it. That stream then reads it again.
// A stream that lacks memory cannot hold up others either, because it reserves its memory before it
// asks for a batch.
type sharedBatches struct {
	mu    sync.Mutex
	byKey map[batchKey]*sharedBatch
	kept  []*sharedBatch // the batches that have been read, oldest first
	bytes int64          // the memory of kept
}

// batchKey identifies a batch. It includes the compact revision, so that no batch is shared across
// a compaction.
type batchKey struct {
	historyRequest
	compacted int64
}

// sharedBatch is one read of history, in progress or finished.
type sharedBatch struct {
	key  batchKey
	done chan struct{} // closed once history and err are set
	history
	err error
	// leapFailed says that the replica has given up searching its index for the ranges of key (a
	// leap), and has answered with all events.
	leapFailed bool
	// reservation and expiry are set while the batch is kept.
	reservation *budget.Reservation
	expiry      *time.Timer
}

// readShared returns the batch that q asks for, from the cache or else from a replica. The events
// must not be changed.
//
// The caller must have reserved memory for the events. If it passes that reservation, and the batch
// is kept for other streams, the batch's memory is split off from it. If it passes nil, the cache
// reserves memory of its own.
func (f *Feed) readShared(ctx context.Context, q historyRequest, reservation *budget.Reservation) (history, error) {
	cache, key := &f.shared, batchKey{q, f.LocalPosition().Compacted}
	cache.mu.Lock()
	b, found := cache.byKey[key]
	if !found {
		b = &sharedBatch{key: key, done: make(chan struct{})}
		cache.byKey[key] = b
	}

	cache.mu.Unlock()
	if !found {
		f.fill(ctx, b, reservation)
	}

	select {
	case <-b.done:
		return b.history, b.err
	case <-ctx.Done():
		return history{}, ctx.Err()
	}
}

// fill reads the events of b, tries to keep b in the cache, and then wakes the streams that wait
// for b.
func (f *Feed) fill(ctx context.Context, b *sharedBatch, reservation *budget.Reservation) {
	var cacheMemory *budget.Reservation
	defer close(b.done)
	defer func() { f.keepBatch(b, cacheMemory) }()
	defer f.node.guard.Recover(f.group, "reading the history", &b.err)

	// The semaphore catchUps bounds how many reads of the keyspace's history run at a time.
	b.err = f.catchUps.Acquire(ctx, 1)
	if b.err == nil {
		defer f.catchUps.Release(1)
		if mayKeep := f.readBatch(ctx, b); !mayKeep {
			return
		}
	}
	cacheMemory = f.reserveToKeep(b, reservation)
}

// readBatch sets b.history and b.err, and reports whether b may be kept in the cache. The caller
// holds a permit of f.catchUps.
func (f *Feed) readBatch(ctx context.Context, b *sharedBatch) (mayKeep bool) {
	// Other reads may have added batches while the caller waited for its permit. If one of them has
	// the events, nothing needs to be read or kept.
	b.history = f.shared.tailFor(b.key)
	if !b.Empty() {
		return false
	}

	q := b.key.historyRequest
	if f.shared.leapHasFailed(b.key) {
		// The search for these ranges has just failed, so do not repeat it. Read a small batch of
		// all events, which is how the replica would answer. Do not keep this batch, or it would
		// count as another failure.
		q.ranges, q.maxBytes = "", minBatch
		b.history, b.err = f.read(ctx, q)
		return false
	}

	b.history, b.err = f.read(ctx, q)
	// The leap has failed if the request had ranges, and the response is not limited to them. A
	// response that begins below the compact revision does not count, because the compaction
	// explains it.
	b.leapFailed = q.ranges != "" && !b.onlyRanges && b.From >= b.Compacted
	return true
}

// tailFor answers a request with the end of a kept batch that has the same ranges and contains the
// requested revision. Without such a batch it returns an empty one.
//
// This brings streams into step. Suppose that one stream has read revisions 100 to 200, and another
// asks for 150. The second gets 150 to 200. Both then ask for 201, and can share that read.
func (cache *sharedBatches) tailFor(key batchKey) history {
	cache.mu.Lock()
	defer cache.mu.Unlock()
	h := history{From: key.from}
	// skip is set if the request continues in the middle of a large revision. It cannot be served
	// from another batch.
	if key.skip > 0 {
		return h
	}
	for b := range cache.similarBatches(key) {
		// Among the batches that contain key.from, take the one that reaches furthest.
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

// leapHasFailed reports whether a kept batch shows that a leap for the ranges of key has just
// failed. The caller then skips the leap, so that not every stream with those ranges pays for a
// failed search. A stream that is more than twice as far behind as the one that failed may still
// try, because a longer history is worth a longer search.
func (cache *sharedBatches) leapHasFailed(key batchKey) bool {
	if key.ranges == "" {
		return false
	}
	cache.mu.Lock()
	defer cache.mu.Unlock()
	for b := range cache.similarBatches(key) {
		// b.revision is the keyspace's revision when b was read. The left side is how far this
		// stream is behind, and b.revision-b.From is how far the failed one was.
		if b.leapFailed && b.revision-key.from <= 2*(b.revision-b.From) {
			return true
		}
	}
	return false
}

// similarBatches yields the recent kept batches whose requests equal key in everything but the
// first revision. The caller holds the lock.
func (cache *sharedBatches) similarBatches(key batchKey) iter.Seq[*sharedBatch] {
	return func(yield func(*sharedBatch) bool) {
		for _, b := range cache.kept[max(len(cache.kept)-maxSearched, 0):] {
			key.from = b.From
			if key == b.key && !yield(b) {
				return
			}
		}
	}
}

// reserveToKeep returns a reservation for keeping b in the cache, or nil if b is not to be kept.
// streamMemory is the reservation of the stream that has read b, or nil. Nothing is kept while
// another keyspace, which holds less memory than this one, waits for memory (StarvesOthers).
func (f *Feed) reserveToKeep(b *sharedBatch, streamMemory *budget.Reservation) *budget.Reservation {
	size := int64(batchOverhead + len(b.key.ranges) + memoryOf(b.Events))
	if b.err != nil || b.Empty() || f.memory.StarvesOthers() {
		return nil
	}
	if streamMemory != nil {
		return streamMemory.Split(size)
	}
	if reservation := f.memory.Reservation(); reservation.TryTakeOptional(size) {
		return reservation
	}
	return nil
}

// keepBatch keeps a batch that was read, or drops it if it has no reservation.
func (f *Feed) keepBatch(b *sharedBatch, reservation *budget.Reservation) {
	cache := &f.shared
	cache.mu.Lock()
	defer cache.mu.Unlock()
	if reservation == nil {
		delete(cache.byKey, b.key)
		return
	}

	b.reservation = reservation
	cache.kept = append(cache.kept, b)
	cache.bytes += reservation.Size()
	b.expiry = time.AfterFunc(sharedBatchTTL, func() {
		defer f.node.guard.Recover(f.group, panicLabelFeed, nil)
		cache.mu.Lock()
		defer cache.mu.Unlock()
		cache.drop(b)
	})
	for cache.bytes > reservation.Account().MaxReservation()/sharedMemoryDivisor {
		cache.drop(cache.kept[0])
	}
}

// drop forgets b if it is still kept. The caller holds the lock.
func (cache *sharedBatches) drop(b *sharedBatch) {
	if i := slices.Index(cache.kept, b); i >= 0 {
		cache.kept = slices.Delete(cache.kept, i, i+1)
		cache.bytes -= b.reservation.Size()
		delete(cache.byKey, b.key)
		b.expiry.Stop()
		b.reservation.Close()
	}
}
