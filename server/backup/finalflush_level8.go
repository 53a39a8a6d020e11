package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/stage"
	"flotilla/internal/replica/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// finalFlushService tells a member that a keyspace is about to be deleted, so that it starts a
// finalFlush. The member answers CodeConflict to refuse the deletion.
var finalFlushService = peerrpc.NewService("backup.farewell", peerrpc.GroupID, peerrpc.Empty)

const (
	// finalFlushTTL is how long a final flush waits for the deletion of its keyspace. If the
	// keyspace still serves after that time, the deletion is assumed to have failed, and the flush
	// is dropped.
	finalFlushTTL = 2 * time.Minute
	// maxFinalFlushBytes bounds the commands that a node holds for all deleted keyspaces.
	maxFinalFlushBytes = records.MaxPackBytes
)

// finalFlush saves the last commands of a keyspace that is being deleted (ADR 0050).
//
// The backup ships (uploads) a keyspace's commands from its Raft log, in periodic rounds. The
// group's position is the log index up to which it has been shipped, and its backlog is the
// commands after that. The log is deleted with the keyspace, so the backlog would be lost. A
// finalFlush holds it in memory instead:
//  1. BeforeDelete calls serveFinalFlush on each member, which copies the backlog from its log.
//  2. keyspaceObserver.Commands appends whatever the keyspace applies until it closes.
//  3. Once the catalog shows the deletion, a round uploads the commands (shipFinalFlushes).
//
// At upgrade level 8, a deletion first waits for the backlog (deletions.go). A finalFlush then has
// only the commands that arrive during the deletion. From level 9 on none arrive, and there is no
// final flush.
type finalFlush struct {
	// location is where the backup was stored when the flush began.
	location backupLocation
	began    time.Time
	// extent gives the range of log indexes that commands covers, without a hole. Its Kind is 0
	// until the backlog has been added. parentHash identifies the log entry before that range.
	extent     records.Extent
	parentHash records.ParentHash
	commands   []flotilla.Command
	bytes      int
	// stopped says that no further commands are accepted.
	stopped bool
	// completeUntil is a time before which all acknowledged commands are known to be included, in
	// Unix milliseconds. It is 0 if no such time is known.
	completeUntil int64
}

// finalFlushes has the final flushes of one node. Every replica of a deleted keyspace keeps one. So
// the last commands survive an outage of the bucket, unless all those nodes stop during the outage.
type finalFlushes struct {
	// any says that there is a final flush. It lets Commands skip the lock in the usual case.
	any   atomic.Bool
	mu    sync.Mutex
	of    map[flotilla.GroupID]*finalFlush
	bytes int
}

// set replaces the final flush of a group, or drops it if f is nil.
func (fs *finalFlushes) set(g flotilla.GroupID, f *finalFlush) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if old := fs.of[g]; old != nil {
		fs.bytes -= old.bytes
	}
	fs.of[g] = f
	if f == nil {
		delete(fs.of, g)
	}
	fs.any.Store(len(fs.of) > 0)
}

// copyLocked returns a deep copy of the commands, and charges its size to f. It reports false if
// that would exceed maxFinalFlushBytes.
func (fs *finalFlushes) copyLocked(f *finalFlush, commands []flotilla.Command) ([]flotilla.Command, bool) {
	// overhead is about the size of a Command without its data.
	const overhead = 48
	size := 0
	for _, c := range commands {
		size += overhead + len(c.Data)
	}
	if fs.bytes+size > maxFinalFlushBytes {
		return nil, false
	}
	f.bytes += size
	fs.bytes += size
	commands = slices.Clone(commands)
	for i := range commands {
		commands[i].Data = bytes.Clone(commands[i].Data)
	}
	return commands, true
}

// Commands is called with each batch that a keyspace has applied. If the keyspace has a final
// flush, it appends the batch to that.
func (o keyspaceObserver) Commands(g flotilla.GroupID, batch []flotilla.Command) {
	fs := &o.finalFlushes
	if !fs.any.Load() {
		return
	}

	m := o.node.Store().Lookup(g)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f := fs.of[g]
	// Skip the batch if no commands are being collected, or if f covers all of it already.
	if f == nil || f.stopped || (len(batch) > 0 && batch[len(batch)-1].Index <= f.extent.To) {
		return
	}

	f.stopped = true // If a panic loses this batch, no later batch may follow it.
	kept, _ := fs.copyLocked(f, batch)
	// Stop collecting if the batch is empty or does not fit, if the keyspace's machine is gone, or
	// if the batch overlaps the commands that f has.
	f.stopped = len(kept) == 0 || m == nil || batch[0].Index <= f.extent.To
	if !f.stopped {
		f.commands = append(f.commands, kept...)
		f.extent.To = batch[len(batch)-1].Index
		_, f.extent.Revision = m.Latest()
	}
}

// BeforeDelete asks the members of a keyspace to ship or keep the commands that the backup lacks.
// It returns an error if one of them refuses the deletion. A member that does not answer does not
// prevent the deletion.
func (o keyspaceObserver) BeforeDelete(ctx context.Context, id flotilla.GroupID) (refusal error) {
	g, _ := o.host.View().FindGroup(id)
	// There is nothing to save if the cluster has no backup, which syncSeries reports as 0, or if
	// the group has no name and so is not a keyspace.
	if o.syncSeries() == 0 || g.Name == "" || o.recordsTenures() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, 3*shipNowTimeout)
	defer cancel()
	for a := range finalFlushService.Each(ctx, o.host, o.reachedMembers(&g), id) {
		if e, ok := errors.AsType[*wire.Error](a.Err); ok && e.Code == wire.CodeConflict {
			refusal = e
		}
	}
	return refusal
}

// serveFinalFlush starts the final flush of a keyspace on this node. The leader first tries to ship
// the backlog, and refuses the deletion if it cannot keep the rest.
func (s *Shipper) serveFinalFlush(
	ctx context.Context,
	_ flotilla.NodeID,
	id flotilla.GroupID,
) (none peerrpc.None, _ error) {
	m := s.node.Store().Lookup(id)
	// There is no replica in service to copy from. If the replica was already closed for the
	// deletion, it keeps the final flush that it has.
	if r, here := s.host.Replica(id); m == nil || !here || r.Err != nil {
		return none, nil
	}

	f := &finalFlush{location: backupLocationOf(s.host.View().Backup()), began: time.Now()}
	if s.leads(id) {
		// A keyspace with a temporary name has stopped being its tenant's earlier.
		if s.host.View().StageOf(id) == stage.Live && s.readsLatest(ctx, id) {
			f.completeUntil = f.began.UnixMilli()
		}
		// Upload now, unless the backup is known to reach the last index that was applied here.
		latest, _ := m.Latest()
		if at, known, _ := s.tracker.position(id); !known || at.Index < latest {
			s.shipNow(ctx)
		}
	}

	at, known, _ := s.tracker.position(id)
	// Keep nothing if it is unknown how far the backup has come. Also keep nothing if the backup
	// may hold another history of the group, which these commands would not continue (see
	// forkDetector).
	if !known || s.isUnverified(id) {
		return none, nil
	}

	f.parentHash = s.parentHashAt(id, at.Index)
	// Once f is registered, keyspaceObserver.Commands adds each applied batch to it. The backlog is
	// read from the log, up to the index latest. Register f first, or a command that is applied
	// between the two steps would be in neither.
	s.finalFlushes.set(id, f)
	latest, revision := m.Latest()
	// Group.Commands reads the log only up to the commit index that the engine reports, which may
	// lag behind the machine. So wait until the engine has reached latest.
	_ = s.host.Group(id).Wait(ctx, latest)
	backlog, last, err := s.host.Group(id).Commands(at.Index, latest, maxFinalFlushBytes)
	if err == nil && last >= latest && s.finalFlushes.addBacklog(f, at, backlog, last, revision) {
		return none, nil
	}

	// The backlog cannot be read, or does not fit in memory. A follower just gives up its final
	// flush, and the leader also refuses the deletion.
	s.finalFlushes.set(id, nil)
	if !s.leads(id) {
		return none, nil
	}

	return none, &wire.Error{
		Code:  wire.CodeConflict,
		Group: id,
		Detail: "the backup lacks too many of its changes: " +
			"repeat this once it has caught up, or give them up with --unsafe-force",
	}
}

// addBacklog puts the backlog in front of the commands that f has collected meanwhile, and reports
// whether it fits in memory. The backlog has the commands after at.Index, up to the index last.
// Commands that are in both lists are kept once: a backlog of 11 to 15 and the collected commands
// 15 to 17 give 11 to 17.
func (fs *finalFlushes) addBacklog(
	f *finalFlush,
	at position,
	backlog []flotilla.Command,
	last flotilla.Index,
	revision int64,
) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.of[at.Group] != f { // A second attempt to delete has replaced f.
		return true
	}

	kept, fits := fs.copyLocked(f, backlog)
	if fits {
		f.commands = append(kept, slices.DeleteFunc(f.commands, func(c flotilla.Command) bool {
			return c.Index <= last
		})...)
		f.extent = records.Extent{
			Kind:     records.KindChanges,
			Group:    at.Group,
			Name:     at.Name,
			From:     at.Index,
			To:       max(last, f.extent.To),
			Revision: max(revision, f.extent.Revision),
		}
	}
	return fits
}

// dueFinalFlushes returns the final flushes of the keyspaces that are deleted by now, and drops
// those that are no longer needed.
func (s *Shipper) dueFinalFlushes(view *catalog.View) (list []finalFlush) {
	s.finalFlushes.mu.Lock()
	all := map[flotilla.GroupID]finalFlush{}
	for g, f := range s.finalFlushes.of {
		all[g] = *f
	}
	s.finalFlushes.mu.Unlock()
	for g, f := range all {
		r, _ := s.host.Replica(g)
		deleted := isDeleted(view, g)
		backupMoved := f.location != backupLocationOf(view.Backup())
		// If the keyspace still serves after finalFlushTTL, its deletion must have failed.
		deletionFailed := !deleted && r.Err == nil && time.Since(f.began) > finalFlushTTL
		hasBacklog := f.extent.Kind != 0
		switch {
		case backupMoved || deletionFailed:
			s.finalFlushes.set(g, nil)
		case deleted && hasBacklog:
			list = append(list, f)
		}
	}
	return list
}

// shipFinalFlushes uploads the last commands of deleted keyspaces. It also uploads their
// watermarks, which record up to what time each keyspace's backup is complete.
func (s *Shipper) shipFinalFlushes(ctx context.Context, t *target, list []finalFlush) error {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	watermarks := watermarks{}
	var panicked error
	for _, f := range list {
		err := s.putFinalFlush(ctx, t, f)
		// A panic concerns only this keyspace. Go on with the others, and report it at the end.
		if guard.Aborted(err) {
			panicked = err
			continue
		}
		if err != nil {
			return err
		}

		s.finalFlushes.set(f.extent.Group, nil)
		if f.completeUntil != 0 {
			watermarks.add(records.Watermark{Group: f.extent.Group, To: f.extent.To, Until: f.completeUntil})
		}
	}

	if len(watermarks) == 0 {
		return panicked
	}
	return cmp.Or(s.putWatermarks(ctx, t, watermarks), panicked)
}

// putFinalFlush uploads the commands of f, unless it covers no log index.
func (s *Shipper) putFinalFlush(ctx context.Context, t *target, f finalFlush) error {
	e := f.extent
	if e.To <= e.From {
		return nil
	}
	e.First, e.Last = f.began.UnixMilli(), f.began.UnixMilli()
	return s.guard.Persist(e.Group, workFinalFlushes, func() error {
		content := encodeChanges(&e, f.commands, nil)
		return t.putPiece(ctx, e, func(w *records.ObjectWriter) error {
			return w.AddSmall(e, tiesOfChanges(f.parentHash, f.commands), content)
		})
	})
}
