package etcd

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/link"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/status/diagnose"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

// This file serves a keyspace that follows a source. Its machine refuses writes and linearizable
// reads with ErrFollowing, and only that makes the server forward them. So the requests of other
// keyspaces pay nothing for it, and a node that is wrong about a link does no harm.

const (
	// barrierTimeout is how long a watch waits for the source's revision. After a timeout, no watch
	// asks the source for barrierBackoff.
	barrierTimeout = 2 * time.Second
	barrierBackoff = 5 * time.Second
	// copyCheckInterval is how often a watch stream checks whether its keyspace has diverged.
	copyCheckInterval = 5 * time.Second
	// forwardCopies is how many more times a request is in memory when it is forwarded: decoded,
	// encoded again, and as a query.
	forwardCopies = 3
)

// following is what the server knows of a keyspace's link.
type following struct {
	// forwarder is set from the first sign of a link until the first sign of its switch.
	forwarder atomic.Pointer[link.Forwarder]
	// neverFollows says that the keyspace was seen without a source. It can only get one when it
	// is made.
	neverFollows atomic.Bool
	// barrierFailed is when a watch last timed out waiting for the source.
	barrierFailed atomic.Pointer[time.Time]
}

// forwarder returns that of the keyspace, which is known to follow. It is nil if this server
// forwards nothing.
func (c *call) forwarder() *link.Forwarder {
	known := &c.keyspace.following.forwarder
	f := known.Load()
	if links := c.server.cfg.Links; f == nil && links != nil {
		f = links.Forwarder(c.keyspace.group)
		if !known.CompareAndSwap(nil, f) {
			return cmp.Or(known.Load(), f)
		}
	}
	return f
}

// localOrForwarded returns the result of local, or that of linked while the keyspace follows
// a source.
func (c *call) localOrForwarded(
	local func() ([]byte, error),
	linked func(*link.Forwarder) ([]byte, error),
) ([]byte, error) {
	f := c.keyspace.following.forwarder.Load()
	if f == nil {
		answer, err := local()
		if err != nil || len(answer) == 0 || mvccwire.Refusal(answer[0]) != mvccwire.ErrFollowing {
			return answer, err
		}
		f = c.forwarder()
		if f == nil {
			return answer, nil
		}
	}

	c.stopwatch.Enter(diagnose.Quorum)
	answer, err := linked(f)
	if !errors.Is(err, link.ErrSwitched) {
		return answer, err
	}
	c.keyspace.following.forwarder.Store(nil)
	return local()
}

// writeOrForward calls propose, or sends command to the source. A forwarded write takes no slot,
// since it may be held for long.
func (c *call) writeOrForward(ctx context.Context, command []byte, propose func() ([]byte, error)) ([]byte, error) {
	return c.localOrForwarded(propose, func(f *link.Forwarder) ([]byte, error) {
		if !link.Forwards(mvccwire.Op(command[0])) {
			return propose()
		}
		if len(command) >= minCounted {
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

// readBehindSource calls ask for a linearizable query. While the keyspace follows a source, a read
// of keys first waits until the copy has all that the source has, and the source itself answers
// about leases.
func (c *call) readBehindSource(
	ctx context.Context,
	query []byte,
	ask func(query []byte) ([]byte, error),
) ([]byte, error) {
	return c.localOrForwarded(
		func() ([]byte, error) { return c.readDespiteFence(query, ask) },
		func(f *link.Forwarder) ([]byte, error) {
			// a scan's extra time is not for the source
			ctx, cancel := context.WithTimeout(ctx, c.server.cfg.requestTimeout())
			defer cancel()
			switch mvccwire.Op(query[0]) {
			case mvccwire.OpRange, mvccwire.OpRangeChunk, mvccwire.OpTxn:
				if c.isLink() {
					break
				}
				revision, err := f.Barrier(ctx)
				// the machine refuses too, but first tells a client to log in again
				if errors.Is(err, mvccwire.ErrFollowing) {
					break
				} else if err != nil {
					return nil, err
				}
				return ask(linkwire.AfterBarrier(query, revision))
			case mvccwire.OpLeaseInfo, mvccwire.OpLeases:
				// a standby answers from its copy
				if answer, err := f.Send(ctx, query); !errors.Is(err, mvccwire.ErrFollowing) {
					c.answeredBySource = err == nil
					return answer, err
				}
			}
			return ask(query)
		},
	)
}

// knownLink returns the keyspace's link as some replica has it, or none if no replica answers. It
// is for what no machine would refuse: watches and health checks.
func (c *call) knownLink() linkwire.Link {
	k := c.keyspace
	if k.following.neverFollows.Load() || c.server.host.View().Level() < level.Numbered {
		return linkwire.Link{}
	}

	l, local := c.server.node.LocalLink(k.id)
	if local && (l.Follows() || k.group.Condition().Serves()) {
		if l.State == linkwire.Switched {
			k.following.neverFollows.Store(true)
		}
		return l
	}

	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.ElectionTimeout)
	defer cancel()
	answer, err := answerOf(c.server.host.Group(k.id).QuerySerializable(ctx, linkwire.InfoQuery()))
	if err == nil {
		l, err = linkwire.Read(answer.Message)
	}
	if err == nil && !l.Follows() {
		k.following.neverFollows.Store(true)
	}
	return l
}

// copyRefusal returns why the keyspace's copy serves not even serializable reads and watches,
// or nil.
func copyRefusal(l linkwire.Link) error {
	if l.State == linkwire.Copying || l.State == linkwire.Diverged {
		return statusOf(link.Refusal(l))
	}
	return nil
}

// watchWhileCopyServes refuses a watch stream of a copy that gets no events, and ends the stream if
// the copy diverges later.
func (c *call) watchWhileCopyServes() error {
	l := c.knownLink()
	if !l.Follows() {
		return nil
	}
	if err := copyRefusal(l); err != nil {
		// clients open their streams again at once
		_ = syncutil.Sleep(c.ctx, c.server.cfg.ElectionTimeout/2)
		return err
	}

	c.server.running.Go(func() {
		err := c.server.guard.Do(c.keyspace.id, panicLabelRequest, func() (err error) {
			for err == nil &&
				!c.keyspace.following.neverFollows.Load() &&
				syncutil.Sleep(c.ctx, copyCheckInterval) == nil {
				err = copyRefusal(c.knownLink())
			}
			return err
		})
		if err != nil {
			c.abort(err)
		}
	})
	return nil
}

// linkHealth returns the error that the keyspace's link gives a read of keys, if any.
func (c *call) linkHealth(stale bool) error {
	if l := c.knownLink(); stale || !l.Follows() {
		return copyRefusal(l)
	}
	_, err := c.passBarrier(c.server.cfg.leaderWait())
	return statusOf(err)
}

// passBarrier returns the source's revision once the copy has it, or 0 if the keyspace has been
// switched.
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

// latestPosition returns the keyspace's position, which with forwarding is that of its source. If
// the source does not answer, a watch begins where the copy is, as it does without a quorum: it may
// get older events, but it misses none.
func (w *watchCall) latestPosition() watch.Position {
	var revision int64
	failed := &w.keyspace.following.barrierFailed
	last := failed.Load()
	if link.Refusal(w.knownLink()) == nil && (last == nil || time.Since(*last) > barrierBackoff) {
		var err error
		revision, err = w.passBarrier(barrierTimeout)
		if err != nil && w.ctx.Err() == nil {
			failed.Store(new(time.Now()))
		}
	}
	now := w.feed.Position(w.ctx)
	now.Revision = max(now.Revision, revision)
	return now
}
