package keyspaces

import (
	"context"
	"fmt"
	"slices"

	"flotilla/internal/util/budget"
	"flotilla/mvcc/watch"
)

// compactedAt is the error of a walk whose revision was compacted while it was being read. Its
// value is the compact revision.
type compactedAt int64

func (c compactedAt) Error() string { return fmt.Sprint("the history is compacted at ", int64(c)) }

// sliceWalk reads one large revision on behalf of some watches. A keyspace's history is read in
// batches of up to historyBytes, and a large revision does not fit into one. The changes of a
// revision are its puts and deletions, in order, and a watch gets each of them as an event. A slice
// is a run of consecutive changes that fits into a batch. The walk reads one slice in each step.
//
// An event can carry the previous record of its key (etcd's prev_kv). So there are two kinds of
// slices. A bare slice has every event without its previous record. A full slice has the previous
// records too.
//
// The watch streams of a keyspace get their events from one Feed, and share what they read through
// its cache (Feed.readShared). That works only if they ask for the same slices. So no slice depends
// on what a watch wants, and all walks read the same bare slices. Previous records can be
// gigabytes, so a walk reads a full slice only when it reaches an event whose previous record it
// wants. Walks that want the same previous records share those slices too.
//
// Between two steps a walk keeps only its position. So a stream whose client is slow keeps no slice
// in memory.
type sliceWalk struct {
	feed     *Feed
	revision int64
	// wants reports whether some watch wants the event for a change of key, and whether some watch
	// wants its previous record too. If wants is nil, the walk yields the bare slices themselves.
	wants func(key []byte, deleted bool) (event, prev bool)
	// callerReserved is set if the caller has reserved memory for all steps. Otherwise each step
	// reserves its own.
	callerReserved bool
	// sliceBytes is the size of the largest slice that a step may read. It is raised when a single
	// event is larger than that.
	sliceBytes int
	// passed is the number of changes that the walk has passed. bareStart is the offset from which
	// the next bare slice is read, also in changes. For example, if bare slices hold 100 changes
	// and the walk has passed 130, then passed is 130 and bareStart is 100.
	passed, bareStart int64
	done              bool
}

// sliceKind says whether the events of a slice have the previous records of their keys.
type sliceKind uint8

const (
	bareSlice sliceKind = iota // without previous records
	fullSlice                  // with previous records
)

// walk returns a walk for the watches in selection, which all wait for the same revision.
func (f *Feed) walk(selection *watch.Selection) *sliceWalk {
	return &sliceWalk{
		feed:       f,
		revision:   selection.Revision(),
		wants:      selection.Wants,
		sliceBytes: historyBytes,
	}
}

// stepBytes returns the memory that a step needs. A slice is in memory batchCopies times: as it was
// read, as a list of events, and as those are passed on.
func (w *sliceWalk) stepBytes() int64 { return batchCopies * int64(w.sliceBytes) }

// each calls yield with the events that the watches want, slice by slice. more is false for the
// last call. reservation holds the memory for the events and for one copy of them. It is nil if
// w.callerReserved is set.
func (w *sliceWalk) each(
	ctx context.Context,
	yield func(events []watch.Event, more bool, reservation *budget.Reservation) error,
) (err error) {
	step := func() (again bool, readErr error) {
		result := w.step(ctx, yield)
		err = result.finalErr
		return result.again, result.readErr
	}
	for !w.done && err == nil {
		if ended := w.feed.retry(ctx, w.revision, step); ended != nil {
			return ended
		}
	}
	return err
}

// stepResult is the outcome of one step of a walk. The zero value means that the step has yielded
// its events.
type stepResult struct {
	// again says that the step has yielded nothing, and must be repeated.
	again bool
	// readErr is the error of a failed read. The step is repeated after a backoff.
	readErr error
	// finalErr is an error that ends the walk.
	finalErr error
}

// step reserves memory, reads one slice, and yields its events.
func (w *sliceWalk) step(
	ctx context.Context,
	yield func(events []watch.Event, more bool, reservation *budget.Reservation) error,
) stepResult {
	var reservation *budget.Reservation
	if !w.callerReserved {
		reservation = w.feed.memory.Reservation()
		defer reservation.Close()
		if err := reservation.TakeOrOverdraw(ctx, w.stepBytes()); err != nil {
			return stepResult{finalErr: err}
		}
	}

	events, ok, err := w.next(ctx, reservation)
	if _, compacted := err.(compactedAt); compacted {
		return stepResult{finalErr: err}
	}
	if !ok {
		return stepResult{again: true, readErr: err}
	}
	return stepResult{finalErr: yield(w.wanted(events), !w.done, reservation)}
}

// next advances the walk, and returns the events that it has passed. If ok is false, it has passed
// no events and must be called again.
//
// The field nextSkip of a slice is the offset at which the next slice begins, or 0 if it is the
// last slice of the revision.
func (w *sliceWalk) next(
	ctx context.Context,
	reservation *budget.Reservation,
) (events []watch.Event, ok bool, err error) {
	bare, ok, err := w.read(ctx, w.bareStart, bareSlice, reservation)
	// countable is true if the slice has an event for each of its changes, so that an offset can be
	// found by counting events. That is certain only if the replica's compact revision (Compacted)
	// is below the walk's revision (From). A compaction at this very revision may have removed the
	// events of some changes.
	countable := bare.Compacted < bare.From
	switch {
	case !ok:
		return nil, false, err
	case w.passed > w.bareStart && !countable:
		// The walk is in the middle of this slice, but cannot count how many of its events it has
		// passed. Try again with a bare slice that begins exactly at the next change.
		w.bareStart = w.passed
		return nil, false, nil
	case bare.nextSkip > 0 && bare.nextSkip <= w.passed:
		// The walk has already passed all of this slice.
		w.bareStart = bare.nextSkip
		return nil, false, nil
	}

	// Leave out the events of this slice that the walk has passed.
	events = bare.Events[min(w.passed-w.bareStart, int64(len(bare.Events))):]
	switch n := slices.IndexFunc(events, w.needsPrev); {
	case n < 0:
		// No previous record is wanted, so the rest of the bare slice will do.
		w.passed = bare.nextSkip
		w.bareStart = bare.nextSkip
		w.done = bare.nextSkip == 0
		return events, true, nil
	case n > 0 && countable:
		// Stop before the first event whose previous record is wanted.
		w.passed += int64(n)
		return events[:n], true, nil
	}

	// Either the very next event needs its previous record, or a later event does and the walk
	// cannot stop before it, because the slice is not countable. Read a full slice from here.
	full, ok, err := w.read(ctx, w.passed, fullSlice, reservation)
	if ok {
		w.passed, w.done = full.nextSkip, full.nextSkip == 0
	}
	return full.Events, ok, err
}

// read returns the slice that begins after skip changes, without the events of later revisions. If
// ok is false, the step must begin again.
func (w *sliceWalk) read(
	ctx context.Context,
	skip int64,
	kind sliceKind,
	reservation *budget.Reservation,
) (h history, ok bool, err error) {
	q := historyRequest{from: w.revision, skip: skip, noPrev: kind == bareSlice, maxBytes: historyBytes}
	h, err = w.feed.readShared(ctx, q, reservation)
	// If one event alone is larger than q.maxBytes, h.neededBytes is its size. Read again with that
	// size, if the step has reserved enough memory.
	if err == nil && h.neededBytes > 0 && h.neededBytes <= w.sliceBytes {
		q.maxBytes = h.neededBytes
		h, err = w.feed.readShared(ctx, q, reservation)
	}

	switch {
	case err != nil || h.Empty():
		// An empty response means that the replica has not reached the revision yet.
		return h, false, err
	case h.neededBytes > 0:
		// Begin the step again with enough memory for that event.
		w.sliceBytes = max(w.sliceBytes, h.neededBytes)
		return h, false, nil
	case h.nextSkip == 0 && h.Through < q.from:
		// Nothing more of the revision follows (nextSkip is 0), yet the response is complete only
		// up to an earlier revision (Through). The first case has ruled out that the replica is
		// behind. So it has compacted the revision.
		return h, false, compactedAt(h.Compacted)
	}
	h.Events = h.firstRevision()
	return h, true, nil
}

// needsPrev reports whether some watch wants the previous record of e's key.
func (w *sliceWalk) needsPrev(e watch.Event) bool {
	if w.wants == nil {
		return false
	}
	_, prev := w.wants(e.Key, e.Deleted)
	return prev
}

// wanted returns the events that the watches want, without the previous records that they do
// not want.
func (w *sliceWalk) wanted(events []watch.Event) (kept []watch.Event) {
	if w.wants == nil {
		return events
	}
	for _, e := range events {
		if event, prev := w.wants(e.Key, e.Deleted); event {
			if !prev {
				e.Prev = nil
			}
			kept = append(kept, e)
		}
	}
	return kept
}
