package keyspaces

import (
	"context"

	"flotilla/mvcc/watch"
)

// minLeap is how many revisions a stream must be behind for a leap. A shorter history is cheaper to
// walk, because all streams share that.
const minLeap = 64

// leap has a replica find the events of the watches of plan in its index, and gives them to s. It
// fails only if ctx ends or a read panics.
//
// The watches walk from then on if their ranges have too many keys or changes, if they want more of
// one revision than a batch holds, or if the replica's version cannot leap. Such a replica answers
// with all events, which serves the watches too.
func (f *Feed) leap(ctx context.Context, s *watch.Stream, plan *watch.Leap) error {
	q := historyRequest{from: plan.From, ranges: encodeRanges(plan.Ranges, plan.From)}
	return f.withBatch(ctx, q, true, f.readShared, func(b history) {
		f.Do(func(*watch.Hub) {
			if !b.large() {
				s.Leap(plan, b.Batch)
			}
			if b.large() || !b.leapt {
				s.Walk(plan)
			}
		})
	})
}
