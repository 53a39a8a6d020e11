package link

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
)

// copyProgress is what a report shows of a copy.
type copyProgress struct {
	active atomic.Bool
	bytes  atomic.Int64
}

// copyOrWait brings the keyspace up to date from a snapshot of the source. cause is why the stream
// cannot go on, or nil if there is no good copy to lose. It returns the errors that came before the
// snapshot, and those that step deals with: the first sign of a restored source, and a quota that
// has filled. After any other it backs off, because each try costs the source a snapshot, and
// returns nil.
func (f *follower) copyOrWait(ctx context.Context, cause error) error {
	quota, replays := f.machine.Summary().Quota, errors.Is(cause, errLongBacklog)
	_, _, caughtUp := f.lag.read(time.Now(), f.revision())
	if cause != nil && !replays && !caughtUp && time.Since(time.UnixMilli(f.link().Since)) < maxRecopy {
		f.setProblem(replaying, fmt.Errorf(
			"a new copy is out of date already, so the source may keep less history than a copy takes: %w",
			cause,
		))
	}

	var err error
	if replays {
		err = f.replayBacklog(ctx)
	} else {
		err = f.copySnapshot(ctx, cause)
	}

	switch fetched, unrecorded := f.copying.bytes.Swap(0), leaderStateOf(f.link()).Restored == ""; {
	case ctx.Err() != nil, err != nil && (fetched == 0 || unrecorded && problemFromError(err).Kind == Restored):
		return err
	case replays && (err == nil || errors.Is(err, mvccwire.ErrNoSpace) && f.machine.Summary().NoSpace):
		f.recopy = 0
		return err
	}

	f.setProblem(copyingSnapshot, quotaProblem(err))
	f.recopy = min(max(2*f.recopy, minRecopy), maxRecopy)
	if err == nil {
		f.recopy = maxRecopy // the runner is about to end with its group
	}

	for end := time.Now().Add(f.recopy); time.Now().Before(end) && syncutil.Sleep(ctx, idleProbeInterval) == nil; {
		// An administrator who asks for another try clears the problem.
		if f.machine.Summary().Quota != quota || err != nil && f.problemSet.all()[copyingSnapshot].Kind == "" {
			break
		}
		_, _ = f.probe(ctx, f.source) // for the report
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

// copySnapshot replaces the keyspace by a new copy. If there is an old one to lose, the keys of the
// new one must descend from it. They are read here and not at the source, where that would cost
// several times as much as the snapshot.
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

// withSnapshot calls use with a snapshot of the source that has at least the given revision.
func (r *runner) withSnapshot(ctx context.Context, use func(snapshot io.Reader, revision int64) error) error {
	return r.withSnapshotOf(ctx, r.pinMember, func(snapshot io.Reader, revision int64) error {
		r.setProblem(connecting, nil)
		r.lag.observe(time.Now(), revision, 0)
		return use(snapshot, revision)
	})
}

// withSnapshotOf waits for this node's turn, and calls use with a snapshot of the member that pin
// returns, and with pin's revision.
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

// discardReplaced keeps the replaced copies from piling up.
func (r *runner) discardReplaced(ctx context.Context) {
	for again := true; again && syncutil.Sleep(ctx, discardInterval) == nil; {
		again = r.discardSurplus(ctx) != nil
	}
}

// discardSurplus deletes the replaced copies that are empty, and of the others all but the oldest
// and the newest. Those two stay until they expire, because the check of the keys (lineage.go) can
// miss a restore of the source. It keeps a keyspace that a restore has replaced, which may have
// writes of its own.
func (r *runner) discardSurplus(ctx context.Context) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, discardInterval)
	defer cancel()
	var surplus, withData []flotilla.GroupID
	name := r.name()
	for g := range r.m.host.View().Live() {
		if name == "" || g.FormerName != name || !g.Access.Suspended {
			continue
		}
		reading, cancel := context.WithTimeout(ctx, tryTimeout)
		l, _, err := r.m.node.ReadLink(reading, g.ID)
		cancel()
		switch {
		case err != nil || !l.Follows() || l.Successor == 0:
			failed = errors.Join(failed, err)
		case l.State == linkwire.Copying:
			surplus = append(surplus, g.ID)
		default:
			withData = append(withData, g.ID)
			// a crash came in between, and only a retired keyspace expires
			if !r.m.node.Retired(ctx, g.ID) {
				_, err := r.m.host.Group(g.ID).Propose(ctx, mvccwire.Retire(true))
				failed = errors.Join(failed, err)
			}
		}
	}

	if len(withData) > 2 { // ids rise
		surplus = append(surplus, withData[1:len(withData)-1]...)
	}
	for _, id := range surplus {
		failed = errors.Join(failed, r.m.host.Admin().DiscardKeyspace(ctx, id))
	}
	return failed
}

// pinMember chooses a member that has a quorum, and returns its revision.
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
