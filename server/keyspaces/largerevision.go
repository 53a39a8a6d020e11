package keyspaces

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/watch"
)

// A Feed reads a keyspace's new events in batches of whole revisions, and gives them to a hub
// (package watch). The hub passes them on to the live watches, which are those that are up to date.
// A watch that has fallen behind is served by its own stream instead. The hub and its streams may
// only be used inside Feed.Do.
//
// A revision is large if its events do not fit in one batch, as when one command deletes a million
// keys. Such a revision is read in slices. A sliceWalk does that: its method each calls a function
// with the events of each slice, with whether more slices follow, and with the reservation of their
// memory. A large revision is handled in two steps:
//
//  1. The feed's goroutine shows the events to a watch.Sieve, which finds the live watches that
//     want any of them (passLarge). Those watches fall behind, and the others move past the
//     revision.
//  2. Each stream with such watches then reads the revision for itself (deliverLarge). A
//     watch.Selection of these watches picks the events, which the stream queues or sends.

// memoryWait is how long a response may wait for the memory budget to grant its memory. After that,
// its watch is canceled.
const memoryWait = time.Minute

// SendEvents is a function that sends encoded events to the only watch in selection. If more is
// true, the message is a fragment, and further events of the same revision follow. The function
// must close reservation, which accounts for the events' memory.
type SendEvents = func(selection *watch.Selection, events []byte, more bool, reservation *budget.Reservation) error

var errTooMany = errors.New("the events of one revision do not fit in the watch's queue")

// errNoneLive ends the feed's walk over a large revision once all watches are behind.
var errNoneLive = errors.New("no watch is live")

// passLarge moves the hub past its next revision, which is large. Only the watches that want some
// of its events fall behind. If a read fails, passLarge cannot tell which those are. All watches
// then fall behind (Skip), and each stream finds out for itself. passLarge returns an error only if
// ctx ends or a read panics.
func (f *Feed) passLarge(ctx context.Context, revision int64) error {
	var sieve *watch.Sieve
	f.Do(func(h *watch.Hub) { sieve = h.Sieve() })
	err := f.sift(ctx, sieve, revision)
	switch {
	case guard.Aborted(err):
		return err
	case err == nil:
		f.Do(func(*watch.Hub) { sieve.Finish() })
	default:
		f.Do(func(h *watch.Hub) { h.Skip(revision) })
	}
	return ctx.Err()
}

// sift shows the events of a revision to sieve, which finds the watches that want any of them. If
// the live watches cover only a few ranges of keys, sift first asks a replica for just the events
// in those ranges. If there are too many ranges (Ranges returns nil), or too many such events, it
// reads the whole revision.
func (f *Feed) sift(ctx context.Context, sieve *watch.Sieve, revision int64) error {
	var ranges []watch.Range
	f.Do(func(*watch.Hub) { ranges = sieve.Ranges() })
	if ranges != nil {
		// This read needs no reservation, because the feed's own memory (feedMemory) covers a batch
		// of minBatch bytes.
		h, err := f.read(ctx, historyRequest{
			from:     revision,
			noPrev:   true,
			maxBytes: minBatch,
			ranges:   encodeRanges(ranges, revision),
		})
		if guard.Aborted(err) {
			return err
		}
		// If the batch reaches through the revision, it has all the wanted events. Otherwise go on
		// to the slices.
		if err == nil && h.Through >= revision {
			f.Do(func(*watch.Hub) { sieve.Add(h.firstRevision()) })
			return nil
		}
	}

	walk := sliceWalk{feed: f, revision: revision, sliceBytes: historyBytes}
	return walk.each(ctx, func(events []watch.Event, _ bool, _ *budget.Reservation) (err error) {
		f.Do(func(*watch.Hub) {
			if !sieve.Add(events) {
				err = errNoneLive
			}
		})
		return err
	})
}

// deliverLarge delivers a large revision to those watches of the stream s that need it next. If
// they want only a few of its events, those are queued in the stream. Otherwise each watch gets its
// events directly through send, or is canceled if send is nil.
func (f *Feed) deliverLarge(ctx context.Context, s *watch.Stream, revision int64, send SendEvents) error {
	var selection *watch.Selection
	f.Do(func(*watch.Hub) { selection = s.Select(revision) })
	// First try to collect the wanted events, up to the size of one batch. kept counts
	// their memory.
	kept := f.memory.Reservation()
	defer kept.Close()

	events, err := f.collectEvents(ctx, selection, kept)
	if !errors.Is(err, errTooMany) || send == nil {
		return f.advanceOrCancel(ctx, s, selection, events, err)
	}

	// There are too many events to queue.
	kept.Close()
	return f.sendToEach(ctx, s, selection, send)
}

// collectEvents returns copies of the events that the watches in selection want, and counts their
// memory in kept. It fails with errTooMany if they exceed the size of one batch.
func (f *Feed) collectEvents(
	ctx context.Context,
	selection *watch.Selection,
	kept *budget.Reservation,
) ([]watch.Event, error) {
	events := []watch.Event{}
	size := 0
	err := f.walk(selection).each(ctx, func(some []watch.Event, _ bool, _ *budget.Reservation) error {
		n := memoryOf(some)
		size += n
		if size > historyBytes {
			return errTooMany
		}
		kept.Count(int64(n))
		for _, e := range some { // copy them, since they may point into a much larger reply
			e.Key = slices.Clone(e.Key)
			e.KV = slices.Clone(e.KV)
			e.Prev = slices.Clone(e.Prev)
			events = append(events, e)
		}
		return nil
	})
	return events, err
}

// sendToEach reads the revision again for each watch in selection, and sends its events directly:
// in fragments if the watch accepts them, or else in one response.
func (f *Feed) sendToEach(ctx context.Context, s *watch.Stream, selection *watch.Selection, send SendEvents) error {
	for _, one := range selection.Each() {
		deliver := f.sendWhole
		if one.Fragment() {
			deliver = f.sendFragments
		}
		err := deliver(ctx, one, send)
		if err := f.advanceOrCancel(ctx, s, one, nil, err); err != nil {
			return err
		}
		// Stop after a cancellation. The client may hold fragments of the canceled watch, so it
		// must learn of the cancellation before it gets another watch's events.
		if err != nil {
			break
		}
	}
	return nil
}

// advanceOrCancel acts on err, the outcome of delivering a revision. If err is nil, it moves the
// watches of selection past the revision, and queues events for them. events is nil if they were
// sent directly. If the revision is compacted, or too large for the queue or the memory budget, it
// cancels the watches. It returns any other error.
func (f *Feed) advanceOrCancel(
	ctx context.Context,
	s *watch.Stream,
	selection *watch.Selection,
	events []watch.Event,
	err error,
) error {
	compacted, gone := errors.AsType[compactedAt](err)
	_, refused := errors.AsType[*budget.Error](err)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
		f.Do(func(*watch.Hub) { s.Pass(selection, events) })
	case gone:
		f.Do(func(*watch.Hub) { s.Drop(selection, int64(compacted), "") })
	case refused || errors.Is(err, errTooMany):
		f.Do(func(*watch.Hub) { s.Drop(selection, 0, tooLarge(selection.Revision(), err)) })
	default:
		return err
	}
	return nil
}

// tooLarge returns the text that tells a client why its watch ends at a revision. If the memory
// budget can never grant the response (Final), the text also says how the client can continue.
func tooLarge(revision int64, err error) string {
	const mib = 1 << 20
	why := err.Error()
	if e, ok := errors.AsType[*budget.Error](err); ok && e.Final() {
		why = fmt.Sprintf(
			"it needs at least %d MiB of memory, and the node's memory budget (--memory) allows one response %d MiB: "+
				"watch with fragments, without previous values, or from revision %d on",
			(e.Needed+mib-1)/mib,
			e.Max/mib,
			revision+1,
		)
	}
	return fmt.Sprintf("flotilla: revision %d is too large for a watch without fragments: %s", revision, why)
}

// sendFragments sends a fragment for each slice that has events for the watch. The last message
// must say that no more follow. So if fragments were sent and the last slice has no event, an empty
// message ends the response.
func (f *Feed) sendFragments(ctx context.Context, selection *watch.Selection, send SendEvents) error {
	begun := false
	return f.walk(selection).each(ctx, func(events []watch.Event, more bool, reservation *budget.Reservation) error {
		if len(events) == 0 && (more || !begun) {
			return nil
		}
		begun = true
		size := encodedSize(events)
		// Split off the part of the reservation that covers the encoded events, and release the
		// rest. send releases that part.
		part := reservation.Split(int64(size))
		reservation.Close()
		return send(selection, appendEncoded(make([]byte, 0, size), events), more, part)
	})
}

// sendWhole sends the revision in one response. It reads the revision twice: first to measure the
// response, and then to build it, once the memory budget has granted that size.
func (f *Feed) sendWhole(ctx context.Context, selection *watch.Selection, send SendEvents) error {
	measuring := f.walk(selection)
	var size int64
	err := measuring.each(ctx, func(events []watch.Event, _ bool, _ *budget.Reservation) error {
		size += int64(encodedSize(events))
		// Building the response will take its own size, plus the memory to read one slice.
		needed := size + measuring.stepBytes()
		most := min(f.memory.MaxReservation(), maxResponse)
		if needed > most {
			return &budget.Error{Needed: needed, Max: most}
		}
		return nil
	})
	if err != nil || size == 0 {
		return err
	}

	reservation := f.memory.Reservation()
	defer reservation.Close()
	waitCtx, cancel := context.WithTimeout(ctx, memoryWait)
	defer cancel()
	if err := reservation.Take(waitCtx, size+measuring.stepBytes()); err != nil {
		return err
	}

	body := make([]byte, 0, size)
	building := f.walk(selection)
	// The reservation above covers this walk's slices too, provided that they are no larger than in
	// the first walk.
	building.callerReserved = true
	building.sliceBytes = measuring.sliceBytes
	err = building.each(ctx, func(events []watch.Event, _ bool, _ *budget.Reservation) error {
		body = appendEncoded(body, events)
		return nil
	})
	if err != nil {
		return err
	}
	part := reservation.Split(size)
	reservation.Close()
	return send(selection, body, false, part)
}

// maxResponse is the largest size of the events in one response. It is gRPC's largest message, 2
// GiB, less 1 KiB for the response's header.
const maxResponse = 1<<31 - 1<<10

// memoryOf estimates the memory of events: their encoded size, and 128 bytes of overhead for each.
func memoryOf(events []watch.Event) int { return encodedSize(events) + 128*len(events) }

func encodedSize(events []watch.Event) (size int) {
	for i := range events {
		size += events[i].EncodedSize()
	}
	return size
}

func appendEncoded(b []byte, events []watch.Event) []byte {
	for i := range events {
		b = events[i].AppendEncoded(b)
	}
	return b
}
