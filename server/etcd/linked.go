package etcd

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
	"flotilla/server/link"
)

// This file serves a keyspace that follows a source: it is a copy of another etcd or keyspace,
// until it is switched and takes over. Its link is the replicated record of the source. The link's
// State is Copying until the first copy is complete, Diverged if the copy has turned out to differ
// from the source, and Switched at the end.
//
// If the link has Forward set, a link.Forwarder sends the clients' writes to the source.
// Linearizable reads then first pass a barrier: they wait until the copy has reached the source's
// current revision. A keyspace that does not forward is a standby, and refuses both writes and
// linearizable reads. link.Refusal returns nil only for a link that is forwarding.
//
// The state machine of a following keyspace refuses writes and linearizable reads with
// ErrFollowing. Only that refusal makes the server begin to forward. So the requests of other
// keyspaces pay nothing for this, and a node that is wrong about a link does no harm.

const (
	// barrierTimeout is how long a new watch waits for the source's revision. After a failure, no
	// watch asks the source again until barrierBackoff has passed.
	barrierTimeout = 2 * time.Second
	barrierBackoff = 5 * time.Second
	// copyCheckInterval is how often a watch stream checks whether its keyspace has diverged.
	copyCheckInterval = 5 * time.Second
	// forwardCopies is the number of extra copies of a request that forwarding holds in memory: one
	// decoded, one encoded again, and one inside the query that checks the caller's rights.
	forwardCopies = 3
)

// following caches what the server has learned about a keyspace's link.
type following struct {
	// forwarder is set when this node first finds that the keyspace follows, and cleared when it
	// finds that the keyspace has switched.
	forwarder atomic.Pointer[link.Forwarder]
	// neverFollows says that the keyspace was seen without a source, or after its switch. That is
	// permanent, because a keyspace can get a source only when it is created.
	neverFollows atomic.Bool
	// barrierFailed is when a watch last timed out waiting for the source.
	barrierFailed atomic.Pointer[time.Time]
}

// forwarder returns the forwarder of the keyspace, which must be known to follow a source, and
// creates it on first use. It returns nil if this server is configured without Links.
func (c *call) forwarder() *link.Forwarder {
	cached := &c.keyspace.following.forwarder
	f := cached.Load()
	if links := c.server.cfg.Links; f == nil && links != nil {
		f = links.Forwarder(c.keyspace.group)
		if !cached.CompareAndSwap(nil, f) {
			return cmp.Or(cached.Load(), f)
		}
	}
	return f
}

// localOrForwarded serves a request by calling local, or by calling forwarded while the keyspace
// follows a source. It tries local first unless the keyspace is known to follow. If forwarded finds
// that the keyspace has been switched, it goes back to local.
func (c *call) localOrForwarded(
	local func() ([]byte, error),
	forwarded func(*link.Forwarder) ([]byte, error),
) ([]byte, error) {
	// An undo is made from this cluster's backup, and must not change the source.
	if c.isUndo() {
		return local()
	}
	f := c.keyspace.following.forwarder.Load()
	if f == nil {
		answer, err := local()
		// The first byte of an answer is the machine's refusal, if any.
		if err != nil || len(answer) == 0 || mvccwire.Refusal(answer[0]) != mvccwire.ErrFollowing {
			return answer, err
		}
		f = c.forwarder()
		if f == nil {
			return answer, nil
		}
	}

	// In the timing of the call, the wait for the source counts as the wait for a quorum.
	c.stopwatch.Enter(diagnose.Quorum)
	answer, err := forwarded(f)
	if !errors.Is(err, link.ErrSwitched) {
		return answer, err
	}
	c.keyspace.following.forwarder.Store(nil)
	return local()
}

// writeOrForward calls propose, or sends command to the source. A forwarded write may be held for
// long, so it takes none of the slots that limit the keyspace's concurrent writes.
func (c *call) writeOrForward(ctx context.Context, command []byte, propose func() ([]byte, error)) ([]byte, error) {
	return c.localOrForwarded(propose, func(f *link.Forwarder) ([]byte, error) {
		// Some kinds of command are never forwarded.
		if !link.Forwards(mvccwire.Op(command[0])) {
			return propose()
		}
		// Reserve memory for the extra copies, unless the command is too small to matter.
		if len(command) >= minCountedBytes {
			memory := c.keyspace.tenant.Memory.Reservation()
			defer memory.Close()
			if err := memory.Take(ctx, forwardCopies*int64(len(command))); err != nil {
				return nil, err
			}
		}
		answer, err := f.Send(ctx, command)
		if err == nil {
			c.recordWrite(answer)
		}
		return answer, err
	})
}

// readAfterBarrier runs a linearizable query. ask sends a query to the keyspace's own machine.
// While the keyspace follows a source, a read of keys first passes a barrier, and the source itself
// answers queries about leases.
//
// readDespiteFence, on the local path, matters only if another cluster is taking over from this
// keyspace. It lets that cluster still read the keys and leases.
func (c *call) readAfterBarrier(
	ctx context.Context,
	query []byte,
	ask func(query []byte) ([]byte, error),
) ([]byte, error) {
	return c.localOrForwarded(
		func() ([]byte, error) { return c.readDespiteFence(query, ask) },
		func(f *link.Forwarder) ([]byte, error) {
			// ctx may have the longer deadline of a large read. The wait for the source gets only
			// the ordinary one.
			ctx, cancel := context.WithTimeout(ctx, c.server.cfg.requestTimeout())
			defer cancel()
			switch mvccwire.Op(query[0]) {
			case mvccwire.OpRange, mvccwire.OpRangeChunk, mvccwire.OpTxn:
				return c.readKeysOfCopy(ctx, f, query, ask)
			case mvccwire.OpLeaseInfo, mvccwire.OpLeases:
				return c.readLeasesAtSource(ctx, f, query, ask)
			}
			return ask(query)
		},
	)
}

// readKeysOfCopy passes the barrier, and then asks the keyspace's own machine for keys.
func (c *call) readKeysOfCopy(
	ctx context.Context,
	f *link.Forwarder,
	query []byte,
	ask func(query []byte) ([]byte, error),
) ([]byte, error) {
	if c.isLink() {
		// The caller is another cluster, which follows this keyspace in turn. Its reads pass no
		// barrier.
		return ask(query)
	}
	revision, err := f.Barrier(ctx)
	if errors.Is(err, mvccwire.ErrFollowing) {
		// The keyspace does not forward. Let the machine refuse the read, because it checks the
		// caller first, and tells a client whose token has expired to log in again.
		return ask(query)
	}
	if err != nil {
		return nil, err
	}
	// Attach the barrier's revision, which makes the machine accept the query.
	return ask(linkwire.AfterBarrier(query, revision))
}

// readLeasesAtSource sends a query about leases to the source. A standby does not forward, and asks
// its own machine instead.
func (c *call) readLeasesAtSource(
	ctx context.Context,
	f *link.Forwarder,
	query []byte,
	ask func(query []byte) ([]byte, error),
) ([]byte, error) {
	answer, err := f.Send(ctx, query)
	if errors.Is(err, mvccwire.ErrFollowing) {
		return ask(query)
	}
	c.answeredBySource = err == nil
	return answer, err
}

// knownLink returns the keyspace's link as some replica has it, or the zero Link if no replica
// answers. It is for calls that no machine would refuse with ErrFollowing: watches and
// health checks.
func (c *call) knownLink() linkwire.Link {
	k := c.keyspace
	if k.following.neverFollows.Load() {
		return linkwire.Link{}
	}

	known, local := c.server.node.LocalLink(k.id)
	// Use the local replica's link if it says that the keyspace follows, or if the replica is
	// applying its log. Otherwise ask any replica that can answer.
	if local && (known.Follows() || k.group.Condition().Serves()) {
		if known.State == linkwire.Switched {
			k.following.neverFollows.Store(true)
		}
		return known
	}

	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	answer, err := answerOf(c.server.host.Group(k.id).QuerySerializable(ctx, linkwire.InfoQuery()))
	if err == nil {
		known, err = linkwire.Read(answer.Message)
	}
	if err == nil && !known.Follows() {
		k.following.neverFollows.Store(true)
	}
	return known
}

// copyRefusal returns an error if the keyspace's copy is incomplete or has diverged. Such a copy
// does not even serve serializable reads and watches.
func copyRefusal(known linkwire.Link) error {
	if known.State == linkwire.Copying || known.State == linkwire.Diverged {
		return statusOf(link.Refusal(known))
	}
	return nil
}

// watchWhileCopyServes refuses a watch stream if the copy gets no events, because it is incomplete
// or has diverged. Otherwise it starts a goroutine that ends the stream if the copy diverges later.
func (c *call) watchWhileCopyServes() error {
	known := c.knownLink()
	if !known.Follows() {
		return nil
	}
	if err := copyRefusal(known); err != nil {
		// Delay the error, because clients reopen their streams immediately.
		_ = syncutil.Sleep(c.ctx, c.server.cfg.ElectionTimeout/2)
		return err
	}

	c.server.running.Go(func() {
		err := c.server.guard.Do(c.keyspace.id, panicLabelRequest, c.awaitDivergence)
		if err != nil {
			c.abort(err)
		}
	})
	return nil
}

// awaitDivergence checks the keyspace's link periodically, and returns an error once the copy stops
// serving. It returns nil when the call ends or the keyspace has been switched.
func (c *call) awaitDivergence() error {
	for !c.keyspace.following.neverFollows.Load() {
		if syncutil.Sleep(c.ctx, copyCheckInterval) != nil {
			return nil
		}
		if err := copyRefusal(c.knownLink()); err != nil {
			return err
		}
	}
	return nil
}

// linkHealth returns the error that a read of keys would get because of the keyspace's link, if
// any. stale says that the read is serializable, and so needs no barrier.
func (c *call) linkHealth(stale bool) error {
	if known := c.knownLink(); stale || !known.Follows() {
		return copyRefusal(known)
	}
	_, err := c.passBarrier(c.server.cfg.leaderWait())
	return statusOf(err)
}

// passBarrier asks the source for its revision, waits until the copy has reached that, and returns
// it. It returns 0 if the keyspace has been switched.
func (c *call) passBarrier(timeout time.Duration) (int64, error) {
	f := c.forwarder()
	if f == nil {
		return 0, mvccwire.ErrFollowing
	}
	revision, err := retry(c, timeout, f.Barrier)
	if errors.Is(err, link.ErrSwitched) {
		return 0, nil
	}
	return revision, err
}

// latestPosition returns the keyspace's current and compact revisions. With forwarding, the current
// revision is that of the source. If the source does not answer, a watch begins at the copy's
// revision, as it does without a quorum: it may get older events, but it misses none.
func (w *watchCall) latestPosition() watch.Position {
	var revision int64
	failed := &w.keyspace.following.barrierFailed
	last := failed.Load()
	// Ask the source if the link is in a state in which it forwards, unless the source has just
	// failed to answer.
	if link.Refusal(w.knownLink()) == nil && (last == nil || time.Since(*last) > barrierBackoff) {
		var err error
		revision, err = w.passBarrier(barrierTimeout)
		if err != nil && w.ctx.Err() == nil {
			failed.Store(new(time.Now()))
		}
	}
	position := w.feed.Position(w.ctx)
	position.Revision = max(position.Revision, revision)
	return position
}
