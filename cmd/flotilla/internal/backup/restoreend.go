package backup

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// A restore compares the keyspace that has the name with its backup (checkAgainstLive). This file
// does so for any other that it reads to its end: one that --group names, or that was replaced or
// deleted.

// readWholeState reads the state at m. If that is the last one of a keyspace other than live, it
// fails unless the cluster agrees that no write is missing.
func (x *restorer) readWholeState(r *backup.Reader, m backup.Moment, live wire.GroupID) (*backup.State, error) {
	if !x.readsOwn || m.Revision != 0 {
		return x.readState(r, m)
	}
	// The revisions are taken first, because a busy keyspace is always ahead of its backup.
	running := runningKeyspaces(x.Connection, x.name)
	isToCheck := func(s *backup.State) bool {
		return s.Group != live && s.Latest && (m.Time.IsZero() || m.Time.After(s.Complete))
	}

	state, err := x.readState(r, m)
	if err == nil && isToCheck(state) && isAhead(running[state.Group], state) && x.awaitUpload(r, running[state.Group]) {
		if err := state.Close(); err != nil {
			return nil, err
		}
		state, err = x.readState(r, m)
	}
	if err != nil || !isToCheck(state) {
		return state, err
	}
	if err := x.checkEnd(r, state, running); err != nil {
		return nil, errors.Join(err, state.Close())
	}
	return state, nil
}

func (x *restorer) readState(r *backup.Reader, m backup.Moment) (*backup.State, error) {
	ctx, endListing := ShowListing(x.BaseCtx, x.sh)
	state, err := r.RestoreNamesake(ctx, x.name, x.group, m)
	endListing()
	if err != nil {
		return nil, suggestOtherTimelines(x.BaseCtx, r, x.name, classifyInexactTime(err, "--revision"))
	}
	return state, nil
}

// isAhead reports whether the running keyspace k has writes that state lacks. One without a leader
// does not count, since its backup may be all that is left of it.
func isAhead(k protocol.KeyspaceStatus, state *backup.State) bool {
	return serving.HasLeader(k.State) && k.Revision > state.Revision
}

// awaitUpload waits a limited time until the backup has the revision of k, and reports whether it
// has. It asks the bucket, because a keyspace that has lost its name may report no backup.
func (x *restorer) awaitUpload(r *backup.Reader, k protocol.KeyspaceStatus) bool {
	reaches := func(span backup.Span) bool { return span.Group == k.Group && span.ToRevision >= k.Revision }
	for began := time.Now(); time.Since(began) < shippingTimeout; {
		if spans, err := r.List(x.BaseCtx, x.name); err == nil && slices.ContainsFunc(spans, reaches) {
			return true
		}
		if syncutil.Sleep(x.BaseCtx, time.Second) != nil {
			break
		}
	}
	return false
}

// checkEnd fails if state, the last that the backup has of its keyspace, may lack writes.
func (x *restorer) checkEnd(r *backup.Reader, state *backup.State, running map[wire.GroupID]protocol.KeyspaceStatus) error {
	hint := fmt.Sprintf("nothing was changed; restore what the backup has with --revision %d", state.Revision)
	if k, isRunning := running[state.Group]; isRunning {
		if !isAhead(k, state) {
			return nil
		}
		err := fmt.Errorf("%w: it ends at revision %d, and the nodes have revision %d in keyspace %s",
			backup.ErrNoMoment, state.Revision, k.Revision, k.Name)
		return exit.New(exit.Precondition, err, hint+"; 'flotilla status' says whether the backup is catching up")
	}

	unsaved, err := unsavedDeletions(x.Connection, r, state.Group)
	if err != nil || len(unsaved) == 0 {
		return err
	}
	return exit.New(exit.Corrupt, errDeletionNotSaved, hint)
}
