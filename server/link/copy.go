package link

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// The copy normally gets the source's changes through a watch. This file handles the cases in which
// a watch will not do, so that a snapshot of the source is needed:
//   - The copy is so far behind that a snapshot costs the source less than a watch
//     (errLongBacklog). The missing revisions are then replayed out of the snapshot.
//   - The watch cannot supply the missing revisions, or the link asks for a snapshot. The snapshot
//     is then imported into a new group, which replaces the keyspace.
//
// The runner does this work on the keyspace's leader, and its followLoop calls copyOrWait. What
// goes wrong is recorded as a Problem of the link, which status shows. The link's replicated state
// also has a mark, Restored, which is set once the source is known to have gone back to an earlier
// state.

// copyProgress is the progress of fetching a snapshot, for the link's report.
type copyProgress struct {
	active atomic.Bool
	bytes  atomic.Int64
}

// copyOrWait brings the copy up to date from a snapshot of the source. cause is the error that has
// ended the watch. cause is nil if the link itself has asked for a snapshot, in which case the
// keyspace has no good copy to lose.
//
// It returns these errors for followLoop.step to handle:
//   - any error that came before the first byte of the snapshot;
//   - a sign that the source was restored to an earlier state, unless the link has recorded that
//     already;
//   - a quota that has filled during a replay.
//
// After any other error, it records the problem, waits for f.recopyDelay and returns nil. That wait
// doubles each time, because each try costs the source a snapshot.
func (f *followLoop) copyOrWait(ctx context.Context, cause error) error {
	quota := f.machine.Summary().Quota
	longBacklog := errors.Is(cause, errLongBacklog)
	_, _, caughtUp := f.lag.read(time.Now(), f.revision())
	// Warn if a copy has to be replaced although it is new, and has never caught up with the
	// source.
	replacesGoodCopy := cause != nil && !longBacklog
	if replacesGoodCopy && !caughtUp && f.isCopyRecent() {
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
		// The work was canceled.
		return err
	case err != nil && fetched == 0:
		// No byte of a snapshot has arrived, so the long wait below is not needed.
		return err
	case err != nil && restoreUnrecorded && problemFromError(err).Kind == Restored:
		// The source has gone back to an earlier state, and the link has yet to record that.
		return err
	case longBacklog && (err == nil || f.isQuotaFull(err)):
		// The replay has succeeded, or has stopped because the keyspace's quota is full. No backoff
		// is needed.
		f.recopyDelay = 0
		return err
	}

	f.setProblem(copyingSnapshot, quotaProblem(err))
	f.backOffAfterCopy(ctx, err, quota)
	return nil
}

// isCopyRecent reports whether the copy was made less than maxRecopy ago.
func (f *followLoop) isCopyRecent() bool {
	madeAt := time.UnixMilli(f.link().Since)
	return time.Since(madeAt) < maxRecopy
}

// isQuotaFull reports whether a replay has failed with err because the keyspace's quota is full.
func (f *followLoop) isQuotaFull(err error) bool {
	return errors.Is(err, mvccwire.ErrNoSpace) && f.machine.Summary().NoSpace
}

// backOffAfterCopy waits before the next try to use a snapshot. err is the result of the last try,
// and quota is the keyspace's quota from before it. The wait ends early if the quota changes, or if
// an administrator asks for another try.
func (f *followLoop) backOffAfterCopy(ctx context.Context, err error, quota int64) {
	f.recopyDelay = min(max(2*f.recopyDelay, minRecopy), maxRecopy)
	// Success here means that a new group has replaced this one, so this runner is about to be
	// stopped. Wait as long as possible, so as not to start another try before that.
	if err == nil {
		f.recopyDelay = maxRecopy
	}

	end := time.Now().Add(f.recopyDelay)
	for time.Now().Before(end) && syncutil.Sleep(ctx, idleProbeInterval) == nil {
		if f.machine.Summary().Quota != quota {
			return
		}
		// An administrator's request for another try clears the problem.
		if err != nil && f.problemSet.all()[copyingSnapshot].Kind == "" {
			return
		}
		_, _ = f.probe(ctx, f.source) // keeps the reported lag current
	}
}

// quotaProblem converts err to a *Problem of the kind QuotaFull if it says that the snapshot is too
// large for the quota. It returns any other err unchanged.
func quotaProblem(err error) error {
	if refusal, ok := errors.AsType[*flotilla.Error](err); ok && refusal.Code == flotilla.CodeTooLarge {
		return &Problem{QuotaFull, "the source's snapshot does not fit the keyspace's quota: " + refusal.Detail}
	}
	return err
}

// copySnapshot imports a snapshot of the source into a new group, the successor, which then
// replaces the keyspace.
//
// If cause is not nil, the keyspace has a good copy, which must not be replaced by another history.
// So the successor's keys must descend from the old copy's, which means that further writes to the
// old copy could have produced them. The check reads the successor, because reading the keys at the
// source would cost several times as much as the snapshot.
func (r *runner) copySnapshot(ctx context.Context, cause error) error {
	// Refuse to copy a source that is known to have gone back to an earlier state.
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
		imported, err := r.m.node.Lifecycle().CopyAgain(ctx, r.id, snapshot, r.link().ClusterID, check)
		if err != nil {
			return fmt.Errorf("copy the source's snapshot: %w", err)
		}
		r.log.Info("a keyspace has copied its source",
			"new_group", imported.Group, "revision", imported.Revision, "bytes", r.copying.bytes.Load(),
			"notes", imported.Notes)
		return nil
	})
}

// withSnapshot fetches a snapshot of the source, and passes it to the function use. It also passes
// the revision that the source had just before, so the snapshot is at that revision or a later one.
func (r *runner) withSnapshot(ctx context.Context, use func(snapshot io.Reader, revision int64) error) error {
	return r.withSnapshotOf(ctx, r.pinMember, func(snapshot io.Reader, revision int64) error {
		r.setProblem(connecting, nil)
		r.lag.observe(time.Now(), revision, 0)
		return use(snapshot, revision)
	})
}

// withSnapshotOf calls pin to choose a member of the source. It then calls use with a snapshot of
// that member, and with the revision that pin returned. A node fetches only a few snapshots at a
// time, so withSnapshotOf first waits for its turn.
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

// progressReader reads a snapshot, and counts its bytes in the runner's copyProgress.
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
