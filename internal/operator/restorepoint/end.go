package restorepoint

import (
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup"
)

// readWholeState reads the requested state. If that is the last state of a keyspace other than
// c.live, it fails unless the cluster agrees that no write is missing. Such a keyspace was replaced
// or deleted, or was selected by its group. compareWithLive checks the live keyspace.
func (c *chooser) readWholeState(ctx context.Context) (*backup.State, error) {
	if !c.readsOwn || c.Moment.Revision != 0 {
		return c.readState(ctx)
	}
	// Take the revisions before reading, because a busy keyspace is always ahead of its backup.
	running := c.cluster.Running(ctx, c.Name)
	needsCheck := func(s *backup.State) bool {
		return s.Group != c.live.Group && s.Latest && (c.Moment.Time.IsZero() || c.Moment.Time.After(s.Complete))
	}

	state, err := c.readState(ctx)
	if err == nil && needsCheck(state) && isAhead(running[state.Group], state) && c.awaitUpload(ctx, running[state.Group]) {
		if err := state.Close(); err != nil {
			return nil, err
		}
		state, err = c.readState(ctx)
	}
	if err != nil || !needsCheck(state) {
		return state, err
	}
	if err := c.checkEnd(ctx, state, running); err != nil {
		return nil, errors.Join(err, state.Close())
	}
	return state, nil
}

func (c *chooser) readState(ctx context.Context) (*backup.State, error) {
	ctx, endListing := c.ShowListing(ctx)
	defer endListing()
	state, err := c.reader.RestoreNamesake(ctx, c.Name, c.Group, c.Moment)
	if err != nil {
		return nil, &ReadError{err}
	}
	return state, nil
}

// isAhead reports whether the running keyspace k contains writes that are not in state. A keyspace
// without a leader does not count, since its backup may be all that is left of it.
func isAhead(k protocol.KeyspaceStatus, state *backup.State) bool {
	return serving.HasLeader(k.State) && k.Revision > state.Revision
}

// awaitUpload waits a limited time for the backup to reach k's revision, and reports whether it
// did. It polls the bucket, because a keyspace that has lost its name may not report its uploads.
func (c *chooser) awaitUpload(ctx context.Context, k protocol.KeyspaceStatus) bool {
	reaches := func(span backup.Span) bool { return span.Group == k.Group && span.ToRevision >= k.Revision }
	for began := time.Now(); time.Since(began) < backupcheck.ShippingTimeout; {
		if spans, err := c.reader.List(ctx, c.Name); err == nil && slices.ContainsFunc(spans, reaches) {
			return true
		}
		if syncutil.Sleep(ctx, time.Second) != nil {
			break
		}
	}
	return false
}

// checkEnd fails if writes may be missing from state, which is its keyspace's last in the backup.
func (c *chooser) checkEnd(ctx context.Context, state *backup.State, running backupcheck.Running) error {
	if k, isRunning := running[state.Group]; isRunning {
		if !isAhead(k, state) {
			return nil
		}
		return &BehindError{Revision: state.Revision, Running: k}
	}

	unsaved, err := c.cluster.UnsavedDeletions(ctx, c.reader, state.Group)
	if err != nil || len(unsaved) == 0 {
		return err
	}
	return &LostEndError{Err: backupcheck.ErrDeletionNotSaved, Revision: state.Revision}
}
