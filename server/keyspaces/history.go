package keyspaces

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/util/budget"
	"flotilla/mvcc"
	"flotilla/mvcc/watch"
	"flotilla/raft/wire"
)

// A keyspace's history is its events, which are the changes of its keys, in the order of their
// revisions. Watches get their events by reading it in batches. This file reads a batch from
// the local replica, either for this node (readHistory) or for another node that asks
// (serveHistory). The request is a historyRequest, called q, and the result is a history.

const (
	// historyBytes is the largest size of the events in a batch. A revision with more is read in
	// several parts, called slices.
	historyBytes = 1 << 20
	// liveLag is how many revisions a read may begin before the newest one and still count as live.
	// A read from further back is a catch-up, which is limited to the keyspace's share of the
	// processors.
	liveLag = 1024
	// historyWait is how long a request from another node waits here for its first revision to be
	// applied.
	historyWait = 2 * time.Second
)

// servingMachine returns the machine of the local replica of g, and whether the replica knows a
// leader. m is nil unless the replica is in service, which means that it applies what its group
// commits.
func (n *Node) servingMachine(g flotilla.GroupID) (m *mvcc.Machine, hasLeader bool) {
	if !n.Host().Group(g).Condition().Serves() {
		return nil, false
	}
	r, _ := n.Host().Replica(g)
	return n.Store().Lookup(g), r.Leader != wire.NoNode
}

func notServing(g flotilla.GroupID) error {
	return &flotilla.Error{
		Code:   flotilla.CodeUnreachable,
		Group:  g,
		Detail: "no replica serves the keyspace's history",
	}
}

// readHistory answers q from the local replica. It does not wake the group, and opens no file while
// there is nothing new.
func (n *Node) readHistory(ctx context.Context, q historyRequest) (history, error) {
	m, _ := n.servingMachine(q.group)
	if m == nil {
		return history{}, notServing(q.group)
	}
	return n.readMachine(ctx, m, q)
}

// staleMachine returns the machine of the local replica if its state is correct, though perhaps
// stale, and otherwise nil. It is the last resort when no member of the group is in service.
func (n *Node) staleMachine(g flotilla.GroupID) *mvcc.Machine {
	if !n.Host().Group(g).Condition().HasState() {
		return nil
	}
	return n.Store().Lookup(g)
}

// readMachine answers q from the machine m. q asks for the events from the revision q.from on. The
// result is empty if m has not reached that revision.
//
// Otherwise the result has as many whole revisions as fit in q.maxBytes. If not even the first
// revision fits, the result is called large (history.large), and has one of two forms:
//   - It has a slice of that revision. Its field nextSkip is then the number of the revision's
//     changes that have been covered so far. The next request passes that number as q.skip.
//   - It is empty, because the first event alone is too big. Its field neededBytes is then the size
//     of that event.
//
// Each event comes with the previous value of its key, unless q.noPrev is set. q.ranges may list
// the keys that are watched. The result may then leave out the events of other keys, and its field
// onlyRanges says whether it does.
func (n *Node) readMachine(ctx context.Context, m *mvcc.Machine, q historyRequest) (history, error) {
	summary := m.Summary()
	result := history{
		From:      q.from,
		Compacted: summary.Compacted,
		revision:  summary.Revision,
	}
	if summary.Revision < q.from {
		return result, nil
	}

	ranges, err := decodeRanges(q.ranges)
	if err != nil {
		return result, err
	}

	result.NoPrev = q.noPrev
	// readOrAbandon runs the function in a goroutine, and stops waiting for it if ctx ends or the
	// disk hangs.
	changes, err := n.readOrAbandon(ctx, q.group, m, q.maxBytes, func() (mvcc.Slice, error) {
		return n.readSlice(ctx, m, q, ranges, summary.Revision)
	})
	// Rest is nonzero if the read has stopped within a revision, and counts the changes of that
	// revision covered so far. Need is the size of a first event that did not fit. Leapt says that
	// the read has left out the changes outside of the given ranges.
	result.nextSkip = changes.Rest
	result.neededBytes = changes.Need
	result.onlyRanges = changes.Leapt
	// A nonzero changes.Compacted says that q.from has been compacted away.
	if err != nil || changes.Compacted != 0 {
		result.Compacted = changes.Compacted
		return result, err
	}

	// Read the compact revision again. A caller that reads a large revision in several slices must
	// learn of a compaction that ran during this read.
	result.Compacted = m.Summary().Compacted
	result.Through = changes.Through
	result.revision = changes.Revision
	result.Events = make([]watch.Event, len(changes.Events))
	for i, e := range changes.Events {
		result.Events[i] = watch.Event(e)
	}
	return result, nil
}

// readSlice reads the changes that q asks for from m, whose current revision is newest.
func (n *Node) readSlice(
	ctx context.Context,
	m *mvcc.Machine,
	q historyRequest,
	ranges []mvcc.KeyRange,
	newest int64,
) (mvcc.Slice, error) {
	// Two kinds of reads wait for the keyspace's share of the processors. A later slice without
	// previous values does not wait, because every watch that is up to date needs it to go on.
	isCatchUp := q.from < newest-liveLag
	isLaterSliceWithPrev := q.skip > 0 && !q.noPrev
	if isCatchUp || isLaterSliceWithPrev {
		// Yield does the waiting, and End ends this read's use of the share.
		slot := n.Tenant(q.group).Share.Slot()
		if err := slot.Yield(ctx); err != nil {
			return mvcc.Slice{}, err
		}
		defer slot.End(ctx)
	}
	// wants selects the changes to return. It takes all, with their previous values unless
	// q.noPrev is set.
	wants := func([]byte, bool) (event, prev bool) { return true, !q.noPrev }
	return n.slice(m, mvcc.SliceQuery{
		From:         q.from,
		Skip:         q.skip,
		MaxBytes:     q.maxBytes,
		Wants:        wants,
		PrefetchPrev: !q.noPrev,
		Ranges:       ranges,
	})
}

// serveHistory answers another node's request for history. If q.wait is set and the replica has not
// reached q.from yet, it waits for up to historyWait. But a replica that knows no leader may be cut
// off from its group, so it refuses such a request, instead of waiting for a revision that may
// never come.
func (n *Node) serveHistory(ctx context.Context, _ flotilla.NodeID, q historyRequest) ([]byte, error) {
	m, hasLeader := n.servingMachine(q.group)
	if m != nil && !hasLeader && q.wait && m.Summary().Revision < q.from {
		return nil, &flotilla.Error{Code: flotilla.CodeNoLeader, Group: q.group}
	}
	waiting, cancel := context.WithTimeout(ctx, historyWait)
	defer cancel()
	if q.wait {
		n.awaitChange(waiting, q)
	}
	h, reservation, err := n.readForPeer(ctx, q)
	defer reservation.Close()
	if err != nil {
		return nil, err
	}
	h.term = n.Host().Group(q.group).Term()
	return h.encode(), nil
}

// readForPeer is like readHistory, but first reserves memory in the keyspace's budget. The caller
// must close the reservation. It reserves batchCopies times the size of the batch, since the events
// are in memory that many times until they are sent.
//
// If the memory for a full batch is not free, it begins with a small batch of minBatch bytes, and
// grows it only if the first revision does not fit. So a read that finds little does not wait
// for memory.
func (n *Node) readForPeer(
	ctx context.Context,
	q historyRequest,
) (h history, reservation *budget.Reservation, err error) {
	maxBytes, memory := q.maxBytes, n.Tenant(q.group).Memory
	reservation = memory.Reservation()
	q.maxBytes = min(maxBytes, historyBytes)
	if q.maxBytes > minBatch && !reservation.TryTakeOptional(batchCopies*int64(q.maxBytes)) {
		q.maxBytes = minBatch
	}

	waitCtx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	for {
		h, err = n.readHistory(ctx, q)
		// Stop after an error, if the first revision has fitted, or if the batch cannot grow.
		if err != nil || !h.large() || q.maxBytes == maxBytes {
			return h, reservation, err
		}
		q.maxBytes = nextBatchSize(q.maxBytes, maxBytes)
		// Give the reservation back, and take a larger one. Streams whose clients are idle may hold
		// all of the keyspace's memory indefinitely, so this reservation may exceed the
		// keyspace's limit.
		reservation.Shrink(0)
		if err := reservation.TakeOrOverdraw(waitCtx, batchCopies*int64(q.maxBytes)); err != nil {
			return history{}, reservation, err
		}
	}
}

// nextBatchSize returns the size to try after a revision did not fit in size bytes. The size is
// multiplied by batchGrowth until it has reached historyBytes, and doubled from there on. It never
// exceeds limit.
func nextBatchSize(size, limit int) int {
	if size < historyBytes {
		return min(size*batchGrowth, limit)
	}
	return size + min(size, limit-size)
}
