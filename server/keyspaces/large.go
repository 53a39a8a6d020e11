package keyspaces

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/budget"
	"flotilla/mvcc/watch"
)

// memoryWait is how long a response waits for its memory before its watch is canceled.
const memoryWait = time.Minute

// SendEvents sends encoded events to the only watch of x, as a fragment if more follow. It must close hold, which pays for them.
type SendEvents = func(x *watch.Selection, events []byte, more bool, hold *budget.Hold) error

var errTooMany = errors.New("the events of one revision do not fit in the watch's queue")

// compactedAt says that a revision was swept away while it was read. Its value is the compact revision.
type compactedAt int64

func (c compactedAt) Error() string { return fmt.Sprint("the history is compacted at ", int64(c)) }

// passLarge takes the watches of s through a revision that is too large for a batch. If they want little of it, that is queued.
// Otherwise each watch gets its part through send.
func (f *Feed) passLarge(ctx context.Context, s *watch.Stream, revision int64, send SendEvents) error {
	var (
		x      *watch.Selection
		events = []watch.Event{}
		size   int
	)
	f.Do(func(*watch.Hub) { x = s.Select(revision) })
	kept := f.node.Tenant(f.group).Memory.Hold()
	defer kept.Close()
	err := f.eachSlice(ctx, x, func(some []watch.Event, _ bool, _ *budget.Hold) error {
		n := memoryOf(some)
		if size += n; size > historyBytes {
			return errTooMany
		}
		kept.Count(int64(n))
		for _, e := range some { // they may be parts of a much larger reply
			e.Key, e.KV, e.Prev = slices.Clone(e.Key), slices.Clone(e.KV), slices.Clone(e.Prev)
			events = append(events, e)
		}
		return nil
	})
	if !errors.Is(err, errTooMany) || send == nil {
		return f.settle(ctx, s, x, events, err)
	}
	events = nil
	kept.Close()
	for _, one := range x.Each() {
		deliver := f.sendWhole
		if one.Fragment() {
			deliver = f.sendFragments
		}
		err := deliver(ctx, one, send)
		if err := f.settle(ctx, s, one, nil, err); err != nil {
			return err
		}
		if err != nil { // the client must hear of the cancellation before another watch's events: it may hold fragments
			break
		}
	}
	return nil
}

// settle moves the watches of x on, or cancels them if err is about their revision. It returns any other error.
func (f *Feed) settle(ctx context.Context, s *watch.Stream, x *watch.Selection, events []watch.Event, err error) error {
	compacted, gone := errors.AsType[compactedAt](err)
	_, refused := errors.AsType[*budget.Error](err)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err == nil:
		f.Do(func(*watch.Hub) { s.Pass(x, events) })
	case gone:
		f.Do(func(*watch.Hub) { s.Drop(x, int64(compacted), "") })
	case refused || errors.Is(err, errTooMany):
		reason := fmt.Sprintf("flotilla: revision %d is too large for a watch without fragments: %v", x.Revision(), err)
		f.Do(func(*watch.Hub) { s.Drop(x, 0, reason) })
	default:
		return err
	}
	return nil
}

// sendFragments sends a fragment for each slice. If the last slice has no event for the watch, an empty message ends the response.
func (f *Feed) sendFragments(ctx context.Context, x *watch.Selection, send SendEvents) error {
	begun := false
	return f.eachSlice(ctx, x, func(events []watch.Event, more bool, hold *budget.Hold) error {
		if len(events) == 0 && (more || !begun) {
			return nil
		}
		begun = true
		size := encodedSize(events)
		part := hold.Split(int64(size))
		hold.Close()
		return send(x, appendEncoded(make([]byte, 0, size), events), more, part)
	})
}

// sendWhole sends the revision in one response. It measures that first, and builds it once the budget has granted all of it.
func (f *Feed) sendWhole(ctx context.Context, x *watch.Selection, send SendEvents) error {
	memory, size, room := f.node.Tenant(f.group).Memory, int64(0), int64(0)
	err := f.eachSlice(ctx, x, func(events []watch.Event, _ bool, hold *budget.Hold) error {
		size, room = size+int64(encodedSize(events)), max(room, hold.Size())
		if most := min(memory.Most(), maxResponse); size+room > most {
			return &budget.Error{Needed: size + room, Most: most}
		}
		return nil
	})
	if err != nil || size == 0 {
		return err
	}
	hold := memory.Hold()
	defer hold.Close()
	patient, cancel := context.WithTimeout(ctx, memoryWait)
	defer cancel()
	if err := hold.Take(patient, size+room); err != nil {
		return err
	}
	body := make([]byte, 0, size)
	err = f.eachSlice(budget.With(ctx, hold), x, func(events []watch.Event, _ bool, _ *budget.Hold) error {
		body = appendEncoded(body, events)
		return nil
	})
	if err != nil {
		return err
	}
	part := hold.Split(size)
	hold.Close()
	return send(x, body, false, part)
}

// maxResponse leaves room for the header in the largest message of gRPC.
const maxResponse = 1<<31 - 1<<10

// eachSlice yields the events that x wants, slice by slice, with the hold that pays for the slice and for one copy of it.
// If ctx carries a hold, that has paid already, and yield gets none.
func (f *Feed) eachSlice(ctx context.Context, x *watch.Selection, yield func(events []watch.Event, more bool, hold *budget.Hold) error) error {
	paid := budget.From(ctx) != nil
	ctx = budget.With(ctx, nil)
	q := historyRequest{from: x.Revision(), maxBytes: historyBytes, wants: x.Wants}
	step := func() (done bool, err error) {
		var hold *budget.Hold
		if !paid {
			hold = f.node.Tenant(f.group).Memory.Hold()
			defer hold.Close()
			if err := hold.Take(ctx, 2*int64(q.maxBytes)); err != nil {
				return true, err
			}
		}
		h, err := f.awaitWanted(ctx, q)
		switch {
		case err != nil:
			return true, err
		case h.need > q.maxBytes:
			q.maxBytes = h.need
			return false, nil
		case h.rest == 0 && h.Through < q.from:
			return true, compactedAt(h.Compacted)
		}
		q.skip, q.maxBytes = h.rest, historyBytes
		return h.rest == 0, yield(h.Events, h.rest > 0, hold)
	}
	for {
		if done, err := step(); done || err != nil {
			return err
		}
	}
}

// awaitWanted returns a slice with just what q wants of its first revision. Another node does not know what that is, so it is
// asked for previous records only if the slice turns out to need one.
func (f *Feed) awaitWanted(ctx context.Context, q historyRequest) (h history, err error) {
	for _, q.noPrev = range []bool{true, false} {
		if h, err = f.await(ctx, q); err != nil {
			break
		}
		kept, needsPrev := h.Events[:0], false
		for _, e := range h.Events {
			if event, prev := q.wants(e.Key, e.Deleted); event && e.Revision == q.from {
				if needsPrev = needsPrev || prev; !prev {
					e.Prev = nil
				}
				kept = append(kept, e)
			}
		}
		if h.Events = kept; !needsPrev || !h.NoPrev {
			break
		}
	}
	return h, err
}

// memoryOf returns about what events take in memory.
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
