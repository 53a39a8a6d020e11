package keyspaces

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
	"flotilla/server/internal/dryrun"
)

const (
	// positionTimeout is how long Position waits for a quorum. After such a timeout, it does not
	// try again for positionBackoff, and answers from the local replica meanwhile.
	positionTimeout = 2 * time.Second
	positionBackoff = 5 * time.Second
)

// sharedPosition lets the watch streams of a keyspace share linearizable reads of its position: the
// current revision and the compact revision.
//
// One read is in progress at a time. It may miss a write that was acknowledged after it began, so
// callers that arrive meanwhile wait, and share the next read.
type sharedPosition struct {
	reading *semaphore.Weighted // a lock that can be waited for with a context; held during a read
	begun   atomic.Uint64       // counts the reads

	// Guarded by reading.
	lastRead uint64 // the number of the read that gave position
	position watch.Position
	noQuorum time.Time // when a read last timed out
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
	if time.Since(p.noQuorum) < positionBackoff {
		return watch.Position{}, false
	}

	limited, cancel := context.WithTimeout(ctx, positionTimeout)
	defer cancel()
	number := p.begun.Add(1)
	now, err := read(limited)
	if err == nil {
		p.lastRead, p.position = number, now
	} else if limited.Err() != nil && ctx.Err() == nil {
		p.noQuorum = time.Now()
	}
	return now, err == nil
}

// Position returns the keyspace's current position, which includes every acknowledged write. A node
// may acknowledge a forwarded write before its own replica has applied it. So only a leader whose
// replica serves answers from that replica, and any other node makes a linearizable read. Without a
// quorum the result is that of LocalPosition.
func (f *Feed) Position(ctx context.Context) watch.Position {
	host, group := f.node.Host(), f.replicas
	if replica, _ := host.Replica(f.group); group.Condition().Serves() && replica.Leader == host.NodeID() {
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

// Term returns the highest term of the replicas that have supplied the feed with events or
// positions.
func (f *Feed) Term() flotilla.Term { return max(f.replicas.Term(), flotilla.Term(f.term.Load())) }

// LocalPosition returns the position of the local replica. It is zero if none serves.
func (f *Feed) LocalPosition() watch.Position {
	m, _ := f.node.servingMachine(f.group)
	if m == nil {
		return watch.Position{}
	}
	return positionOf(m.Summary())
}

func queryPosition(ctx context.Context, g *flotilla.Group) (watch.Position, error) {
	summary, err := dryrun.Summary(ctx, g)
	return positionOf(summary), err
}

func positionOf(s mvccwire.Summary) watch.Position {
	return watch.Position{Revision: s.Revision, Compacted: s.Compacted}
}
