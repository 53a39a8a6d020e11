package keyspaces

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc/watch"
	"flotilla/server/internal/dryrun"
)

const (
	// positionTimeout is how long Position waits for a quorum. After such a timeout, it does not
	// try again for positionBackoff, and answers from the local replica meanwhile.
	positionTimeout = 2 * time.Second
	positionBackoff = 5 * time.Second
)

// sharedPosition lets the watch streams of a keyspace share linearizable reads of its position,
// which is its current revision and its compact revision. The streams of a keyspace at one node
// have a common Feed, which supplies them with events and has one sharedPosition.
//
// Only one read is in progress at a time. A caller that arrives during a read cannot use its
// result, because that read may miss a write that was acknowledged after it began. So all such
// callers wait. The first of them makes the next read, and the others use its result.
type sharedPosition struct {
	reading *semaphore.Weighted // a lock that can be waited for with a context; held during a read
	begun   atomic.Uint64       // the number of reads that have begun

	// Guarded by reading.
	lastRead   uint64 // the number of the read that returned position
	position   watch.Position
	timedOutAt time.Time // when a read last timed out
}

// get returns the result of a call of read that began after get was called. ok is false if that
// read failed, or if a recent read found no quorum.
func (p *sharedPosition) get(
	ctx context.Context,
	read func(context.Context) (watch.Position, error),
) (_ watch.Position, ok bool) {
	// Reads are numbered from 1. Those up to tooOld began before this call.
	tooOld := p.begun.Load()
	if p.reading.Acquire(ctx, 1) != nil {
		return watch.Position{}, false
	}
	defer p.reading.Release(1)
	if p.lastRead > tooOld {
		return p.position, true
	}
	if time.Since(p.timedOutAt) < positionBackoff {
		return watch.Position{}, false
	}

	limited, cancel := context.WithTimeout(ctx, positionTimeout)
	defer cancel()
	number := p.begun.Add(1)
	now, err := read(limited)
	if err == nil {
		p.lastRead, p.position = number, now
	} else if limited.Err() != nil && ctx.Err() == nil {
		// positionTimeout has expired, not the caller's context. Assume that the group has
		// no quorum.
		p.timedOutAt = time.Now()
	}
	return now, err == nil
}

// Position returns the keyspace's current position, which includes every acknowledged write. If
// this node leads the group, and its replica is in service and has all that followers may have
// acknowledged, Position reads that replica. Otherwise it makes a linearizable read. If that fails,
// as it does without a quorum, Position returns LocalPosition.
func (f *Feed) Position(ctx context.Context) watch.Position {
	host, group := f.node.Host(), f.monotonicGroup
	if replica, _ := host.Replica(f.group); group.Condition().Serves() && f.node.LeadsUpToDate(&replica) {
		return f.LocalPosition()
	}
	now, ok := f.sharedPosition.get(ctx, func(ctx context.Context) (watch.Position, error) {
		return queryPosition(ctx, group)
	})
	if ok {
		return now
	}
	return f.LocalPosition()
}

// Term returns the highest Raft term of the replicas that have supplied the feed with events or
// positions. f.monotonicGroup knows the terms of the local replica and of those that answered
// Position. f.term is the highest term in other nodes' answers to reads of the history.
func (f *Feed) Term() flotilla.Term {
	return max(f.monotonicGroup.Term(), flotilla.Term(f.term.Load()))
}

// LocalPosition returns the position of this node's replica, or the zero value if the node has no
// replica in service.
func (f *Feed) LocalPosition() watch.Position {
	m, _ := f.node.servingMachine(f.group)
	if m == nil {
		return watch.Position{}
	}
	return positionOf(m.Summary())
}

// RuleOutRepeats reads the revisions after which the quiet watches of s began, and passes them to
// watch.Stream.RuleOutRepeats. A revision that is too large, or is not read before ctx ends, rules
// out nothing.
func (f *Feed) RuleOutRepeats(ctx context.Context, s *watch.Stream) {
	var revisions []int64
	f.Do(func(*watch.Hub) { revisions = s.PossibleRepeats() })
	for _, revision := range revisions {
		err := f.withBatch(ctx, historyRequest{from: revision}, !hasBacklog, f.readShared, func(batch history) {
			if !batch.large() {
				f.Do(func(*watch.Hub) { s.RuleOutRepeats(batch.Batch) })
			}
		})
		if err != nil {
			return
		}
	}
}

// queryPosition reads the position of the keyspace g linearizably.
func queryPosition(ctx context.Context, g *flotilla.Group) (watch.Position, error) {
	summary, err := dryrun.Summary(ctx, g)
	return positionOf(summary), err
}

func positionOf(s mvccwire.Summary) watch.Position {
	return watch.Position{Revision: s.Revision, Compacted: s.Compacted}
}
