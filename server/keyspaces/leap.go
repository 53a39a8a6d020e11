package keyspaces

import (
	"context"

	"flotilla/mvcc/watch"
)

// minLeap is how many revisions a stream must be behind for a leap. A shorter history is cheaper to
// walk, because all streams share the reads of a walk.
const minLeap = 64

// leap brings the watches of plan forward without reading all of the history. A stream can catch up
// in two ways: it walks, reading every event of the keyspace, or it leaps, having a replica look up
// only the events of its own keys in the index. leap gives those events to s. It fails only if ctx
// ends or a read panics.
//
// The watches go back to walking in three cases:
//   - Their ranges have too many keys or changes.
//   - They want more of one revision than a batch holds.
//   - The replica's version cannot leap. It then answers with all events, which serves the
//     watches too.
func (f *Feed) leap(ctx context.Context, s *watch.Stream, plan *watch.Leap) error {
	q := historyRequest{from: plan.From, ranges: encodeRanges(plan.Ranges, plan.From)}
	return f.withBatch(ctx, q, true, f.readShared, func(batch history) {
		f.Do(func(*watch.Hub) {
			if !batch.large() {
				s.Leap(plan, batch.Batch)
			}
			if batch.large() || !batch.onlyRanges {
				s.Walk(plan)
			}
		})
	})
}
