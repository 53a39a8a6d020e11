package link

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/internal/link/source"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
)

// copyProgress is what a report shows of a copy.
type copyProgress struct {
	active atomic.Bool
	bytes  atomic.Int64
}

// copyOrWait brings the keyspace up to date from a snapshot of the source. Normally the keyspace
// (the "copy") follows the source through a watch. cause is why the watch cannot go on, or nil if
// the keyspace has no good copy to lose. If cause is errLongBacklog, the missing revisions are
// replayed out of the snapshot. Otherwise a new copy, in a new group, replaces the keyspace.
//
// It returns these errors for follower.step to handle:
//   - any error that came before the first byte of the snapshot;
//   - a sign that the source was restored to an earlier state, unless the link has recorded that
//     already;
//   - a quota that has filled during a replay.
//
// After any other error it waits for f.recopy and returns nil. That backoff grows, because each try
// costs the source a snapshot.
func (f *follower) copyOrWait(ctx context.Context, cause error) error {
	quota := f.machine.Summary().Quota
	longBacklog := errors.Is(cause, errLongBacklog)
	_, _, caughtUp := f.lag.read(time.Now(), f.revision())
	// Warn if a recent copy must be replaced before it has ever caught up with the source.
	if cause != nil && !longBacklog && !caughtUp && time.Since(time.UnixMilli(f.link().Since)) < maxRecopy {
		f.setProblem(replaying, fmt.Errorf(
			"a new copy is out of date already, so the source may keep less history than a copy takes: %w",
			cause,
		))
	}

	var err error
	if longBacklog {
		err = f.replayBacklog(ctx)
	} else {
		err = f.copySnapshot(ctx, cause)
	}

	fetched := f.copying.bytes.Swap(0)
	restoreUnrecorded := leaderStateOf(f.link()).Restored == ""
	switch {
	case ctx.Err() != nil:
		return err
	case err != nil && fetched == 0:
		return err
	case err != nil && restoreUnrecorded && problemFromError(err).Kind == Restored:
		return err
	case longBacklog && (err == nil || errors.Is(err, mvccwire.ErrNoSpace) && f.machine.Summary().NoSpace):
		f.recopy = 0
		return err
	}

	// Report the outcome, and back off.
	f.setProblem(copyingSnapshot, quotaProblem(err))
	f.recopy = min(max(2*f.recopy, minRecopy), maxRecopy)
	if err == nil {
		f.recopy = maxRecopy // the new copy has replaced this group, whose runner is about to end
	}

	end := time.Now().Add(f.recopy)
	for time.Now().Before(end) && syncutil.Sleep(ctx, idleProbeInterval) == nil {
		// Stop waiting if the quota has changed, or if an administrator has asked for another try,
		// which clears the problem.
		if f.machine.Summary().Quota != quota || err != nil && f.problemSet.all()[copyingSnapshot].Kind == "" {
			break
		}
		_, _ = f.probe(ctx, f.source) // keeps the reported lag current
	}
	return nil
}

// quotaProblem returns the error of a copy, as a *Problem if the quota has caused it.
func quotaProblem(err error) error {
	if refusal, ok := errors.AsType[*flotilla.Error](err); ok && refusal.Code == flotilla.CodeTooLarge {
		return &Problem{QuotaFull, "the source's snapshot does not fit the keyspace's quota: " + refusal.Detail}
	}
	return err
}

// copySnapshot replaces the keyspace by a new copy. If there is an old copy to lose (cause is not
// nil), the keys of the new one must descend from it, which means that further writes to the old
// copy could have produced them. That check reads the new copy, because reading the keys at the
// source would cost several times as much as the snapshot.
func (r *runner) copySnapshot(ctx context.Context, cause error) error {
	if reason := leaderStateOf(r.link()).Restored; reason != "" {
		return &Problem{Restored, reason}
	}
	var check func(*flotilla.Group, mvccwire.Summary) error
	if cause != nil {
		check = func(successor *flotilla.Group, s mvccwire.Summary) error {
			return r.checkLineage(ctx, keysOfGroup(successor), s.Revision, s.Compacted)
		}
	}

	return r.withSnapshot(ctx, func(snapshot io.Reader, revision int64) error {
		if cause != nil {
			r.log.Warn("a keyspace copies its source again",
				"cause", cause, "revision", r.revision(), "source_revision", revision)
		}
		imported, err := r.m.node.CopyAgainIf(ctx, r.id, snapshot, r.link().ClusterID, check)
		if err != nil {
			return fmt.Errorf("copy the source's snapshot: %w", err)
		}
		r.log.Info("a keyspace has copied its source",
			"new_group", imported.Group, "revision", imported.Revision, "bytes", r.copying.bytes.Load(),
			"notes", imported.Notes)
		return nil
	})
}

// withSnapshot calls use with a snapshot of the source, and with a revision that the snapshot has
// at least reached.
func (r *runner) withSnapshot(ctx context.Context, use func(snapshot io.Reader, revision int64) error) error {
	return r.withSnapshotOf(ctx, r.pinMember, func(snapshot io.Reader, revision int64) error {
		r.setProblem(connecting, nil)
		r.lag.observe(time.Now(), revision, 0)
		return use(snapshot, revision)
	})
}

// withSnapshotOf waits for one of this node's snapshot slots. It then calls pin to choose a member,
// and calls use with a snapshot of that member and the revision that pin returned.
func (r *runner) withSnapshotOf(ctx context.Context, pin func(context.Context) (*source.Client, int64, error),
	use func(snapshot io.Reader, revision int64) error,
) error {
	r.copying.active.Store(true)
	defer r.copying.active.Store(false)
	if err := r.m.snapshots.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.m.snapshots.Release(1)
	member, revision, err := pin(ctx)
	if err != nil {
		return err
	}
	snapshot, err := member.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	return use(progressReader{snapshot, r}, revision)
}

// pinMember chooses a member of the source that has a quorum, and returns a client of that member
// and its revision. It fails if that revision is behind the copy's.
func (r *runner) pinMember(ctx context.Context) (*source.Client, int64, error) {
	applied := r.revision()
	member, revision, err := r.source.Pin(ctx)
	if err != nil {
		return nil, 0, err
	}
	r.lag.recordContact(time.Now())
	return member, revision, checkNotBehind(revision, applied)
}

// progressReader counts the bytes of a snapshot for the report.
type progressReader struct {
	from   io.Reader
	runner *runner
}

// Read implements io.Reader.
func (p progressReader) Read(b []byte) (int, error) {
	n, err := p.from.Read(b)
	if n > 0 {
		p.runner.copying.bytes.Add(int64(n))
		p.runner.lag.recordContact(time.Now())
	}
	return n, err
}
