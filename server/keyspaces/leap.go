package keyspaces

import (
	"context"

	"flotilla/mvcc/watch"
)

// minLeap is how many revisions a stream must be behind for a leap. A shorter history is cheaper to
// walk, because all streams share the reads of a walk.
const minLeap = 64

// leap brings some watches of the stream s forward without reading all of the history. A stream can
// catch up in two ways: it walks, reading every event of the keyspace, or it leaps, having a
// replica look up only the events of its own keys in the index.
//
// plan has the ranges of keys that those watches need. leap reads one batch of events in these
// ranges, from revision plan.From on, and gives it to s. It fails only if ctx ends or a read
// panics.
//
// The watches go back to walking in three cases:
//   - Their ranges have too many keys or changes.
//   - They want more of one revision than a batch holds.
//   - The replica's version cannot leap. It then answers with all events, which serves the
//     watches too.
func (f *Feed) leap(ctx context.Context, s *watch.Stream, plan *watch.Leap) error {
	q := historyRequest{from: plan.From, ranges: encodeRanges(plan.Ranges, plan.From)}
	return f.withBatch(ctx, q, hasBacklog, f.readShared, func(batch history) {
		// Do takes the lock that guards the feed's streams.
		f.Do(func(*watch.Hub) {
			// A batch is large if its first revision does not fit in it, so it cannot be used.
			if !batch.large() {
				s.Leap(plan, batch.Batch)
			}
			// onlyRanges is false if the replica has answered with all events. Walk only marks the
			// watches, so that further leaps leave them out.
			if batch.large() || !batch.onlyRanges {
				s.Walk(plan)
			}
		})
	})
}
