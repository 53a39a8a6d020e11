package keyspaces

import (
	"context"
	"fmt"
	"slices"

	"flotilla/internal/util/budget"
	"flotilla/mvcc/watch"
)

// compactedAt says that a revision was compacted while it was read. Its value is the compact
// revision.
type compactedAt int64

func (c compactedAt) Error() string { return fmt.Sprint("the history is compacted at ", int64(c)) }

// sliceWalk delivers to some watches a revision that is too large for a batch.
//
// Streams share what they read, so no slice depends on what a watch wants. All walk over the same
// bare slices, which have every event without its previous record. Previous records can be
// gigabytes, so a walk reads a full slice, which has them, only from an event on whose previous
// record it wants. Walks that want the same ones share those too.
//
// Between two steps a walk has only its position. So a stream whose client is slow keeps no slice
// in memory.
type sliceWalk struct {
	feed     *Feed
	revision int64
	// wants is like watch.Selection.Wants. If it is nil, the walk yields the bare slices
	// themselves.
	wants func(key []byte, deleted bool) (event, prev bool)
	// reserved says that the caller has reserved memory for all steps.
	reserved bool
	// sliceBytes is the size of the largest slice that a step may read. It grows if one event
	// is larger.
	sliceBytes int
	// at counts the changes that are done, and bare those before the bare slice that has the
	// next one.
	at, bare int64
	done     bool
}

func (f *Feed) walk(selection *watch.Selection) *sliceWalk {
	return &sliceWalk{
		feed:       f,
		revision:   selection.Revision(),
		wants:      selection.Wants,
		sliceBytes: historyBytes,
	}
}

// stepBytes returns the memory that a step needs.
func (w *sliceWalk) stepBytes() int64 { return batchCopies * int64(w.sliceBytes) }

// each yields the events that the watches want, slice by slice, with the reservation that covers
// them and one copy. If the caller has reserved the memory, yield gets no reservation.
func (w *sliceWalk) each(
	ctx context.Context,
	yield func(events []watch.Event, more bool, reservation *budget.Reservation) error,
) (err error) {
	step := func() (again bool, failed error) {
		var reservation *budget.Reservation
		if !w.reserved {
			reservation = w.feed.memory.Reservation()
			defer reservation.Close()
			err = reservation.TakeOrOverdraw(ctx, w.stepBytes())
			if err != nil {
				return false, nil
			}
		}

		events, ok, failed := w.next(ctx, reservation)
		if gone, is := failed.(compactedAt); is {
			err = gone
			return false, nil
		}
		if ok {
			err = yield(w.wanted(events), !w.done, reservation)
		}
		return !ok, failed
	}
	for !w.done && err == nil {
		if ended := w.feed.retry(ctx, w.revision, step); ended != nil {
			return ended
		}
	}
	return err
}

// next moves on, and returns the events that it has passed. Unless ok, it has only found out what
// to read next.
func (w *sliceWalk) next(
	ctx context.Context,
	reservation *budget.Reservation,
) (events []watch.Event, ok bool, err error) {
	bare, ok, err := w.read(ctx, w.bare, true, reservation)
	// A compaction at this very revision may remove some of its changes, and then the events do not
	// reveal their positions.
	countable := bare.Compacted < bare.From
	switch {
	case !ok:
		return nil, false, err
	case w.at > w.bare && !countable:
		w.bare = w.at
		return nil, false, nil
	case bare.rest > 0 && bare.rest <= w.at:
		w.bare = bare.rest
		return nil, false, nil
	}

	events = bare.Events[min(w.at-w.bare, int64(len(bare.Events))):]
	switch n := slices.IndexFunc(events, w.needsPrev); {
	case n < 0:
		w.at = bare.rest
		w.bare = bare.rest
		w.done = bare.rest == 0
		return events, true, nil
	case n > 0 && countable:
		w.at += int64(n)
		return events[:n], true, nil
	}

	full, ok, err := w.read(ctx, w.at, false, reservation)
	if ok {
		w.at, w.done = full.rest, full.rest == 0
	}
	return full.Events, ok, err
}

// read returns the slice after skip changes, without the events of later revisions. Unless ok, the
// step must begin again.
func (w *sliceWalk) read(
	ctx context.Context,
	skip int64,
	noPrev bool,
	reservation *budget.Reservation,
) (h history, ok bool, err error) {
	q := historyRequest{from: w.revision, skip: skip, noPrev: noPrev, maxBytes: historyBytes}
	h, err = w.feed.readShared(ctx, q, reservation)
	if err == nil && h.need > 0 && h.need <= w.sliceBytes {
		q.maxBytes = h.need
		h, err = w.feed.readShared(ctx, q, reservation)
	}

	switch {
	case err != nil || h.Empty():
		return h, false, err
	case h.need > 0:
		w.sliceBytes = max(w.sliceBytes, h.need)
		return h, false, nil
	case h.rest == 0 && h.Through < q.from:
		return h, false, compactedAt(h.Compacted)
	}
	h.Events = h.firstRevision()
	return h, true, nil
}

func (w *sliceWalk) needsPrev(e watch.Event) bool {
	if w.wants == nil {
		return false
	}
	_, prev := w.wants(e.Key, e.Deleted)
	return prev
}

// wanted returns a list with just what the watches want of events.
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
