package multiraft

import (
	"errors"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// A snapshot is normally a file with a copy of a machine's state, which the engine writes so that
// it can compact the log. A machine on disk has made its state durable when Freeze returns, so the
// log can be compacted without such a copy. For a large state, the engine then stores only a
// reference: a snapshotstream.Source that reads the frozen state from the machine's own file.
// Transfers to followers and exports read from it. snapshotstream/DESIGN.md#references has the
// reasons.
//
// A reference is no second copy, so it cannot rebuild a damaged machine. Such a machine needs the
// state of a peer (ErrNoState). A group with one voter has no peer to rely on, so it always gets a
// snapshot file.
//
// A reference lapses, which means that it cannot be read any more, when the machine replaces its
// file. The log may still be compacted up to a lapsed reference, because the new file has that
// state too. A transfer or an export then asks for a new reference, which is cheap. snapshotcopy.go
// deals with machines whose references can never be read.

// referable is a Frozen (the result of a machine's Freeze) to which a reference can be made. Its
// Source stays readable after the Frozen is closed, until the machine replaces its file.
type referable interface {
	Source() snapshotstream.Source
}

// referenceStore is a SnapshotStore that also keeps references, as the file-based one
// (snapshotstream.Shelf) does. Its method Newest returns only snapshot files. Referred returns the
// group's reference, but only if that is newer than the files.
type referenceStore interface {
	Refer(g wire.GroupID, s wire.Snapshot, source snapshotstream.Source)
	Referred(g wire.GroupID) (wire.Snapshot, snapshotstream.Source)
}

// mayRefer reports whether a snapshot of g may be a reference while g has these members. The store,
// the group's configuration (snaps.referable) and the host (Config.MayRefer) must all allow it.
func (g *group) mayRefer(members *wire.Membership) bool {
	_, keepsReferences := g.e.cfg.Snapshots.(referenceStore)
	possible := keepsReferences && g.snaps.referable && len(members.Voters) > 1
	return possible && g.e.cfg.MayRefer != nil && g.e.cfg.MayRefer(g.id)
}

// newestReference returns the newest snapshot of group id if that is a reference. Otherwise the
// Source is nil.
func (e *Engine) newestReference(id wire.GroupID) (wire.Snapshot, snapshotstream.Source) {
	if store, ok := e.cfg.Snapshots.(referenceStore); ok {
		return store.Referred(id)
	}
	return wire.Snapshot{}, nil
}

// newestReadable returns the newest snapshot of group id that can be read: a reference that has not
// lapsed, or else the newest snapshot file. Its index is 0 if there is none. If fileOnly is set,
// references are ignored.
func (e *Engine) newestReadable(id wire.GroupID, fileOnly bool) wire.Snapshot {
	file, _, ok := e.cfg.Snapshots.Newest(id)
	if !ok {
		file = wire.Snapshot{}
	}
	if s, source := e.newestReference(id); !fileOnly && source != nil && !source.Lapsed() {
		return s
	}
	return file
}

// isSmallState reports whether a state of size bytes is so small that it always gets a snapshot
// file. SnapshotBytes is the amount of log after which a snapshot is due, and a small state is at
// most a quarter (1/stateShare) of that. So the copy costs little compared with writing that log,
// and the replica can rebuild a damaged machine from it without a peer.
func (e *Engine) isSmallState(size int64) bool { return size <= e.cfg.SnapshotBytes/stateShare }

// WouldRefer reports whether MakeAnySnapshot would now make a reference for group id, and so take
// no disk space, if its state has size bytes.
func (e *Engine) WouldRefer(id wire.GroupID, size int64) bool {
	g := e.lookup(id)
	return g != nil && !g.snaps.copiesOnDemand() && !e.isSmallState(size) && g.mayRefer(&g.view.Load().members)
}

// sourceOf returns the Source for a reference to frozen, and its size. The Source is nil if the
// machine allows no reference. An error is the machine's panic.
func sourceOf(req *freezeRequest, frozen Frozen) (source snapshotstream.Source, size int64, _ error) {
	if req.unreadable != nil {
		return req.unreadable, req.unreadable.size, nil
	}
	r, ok := frozen.(referable)
	if !ok {
		return nil, 0, nil
	}
	err := guard.Catch(func() error {
		source = r.Source()
		size = source.Size()
		return nil
	})
	return source, size, errors.Unwrap(err)
}

// saveReference has frozen closed and then queues a job that stores a reference to it, if the state
// is large. It reports whether it has taken frozen over.
//
// The job's only work on the disk is to remove older snapshot files. So the job goes to e.remover,
// the queue for removing snapshots. In the queue for saving them it could wait behind the copy of
// another group's state. All groups share the remover's one goroutine, so it must not call Close,
// which may block.
func (e *Engine) saveReference(g *group, req *freezeRequest, frozen Frozen) bool {
	source, size, err := sourceOf(req, frozen)
	if err != nil {
		g.quarantine(err)
		return false
	}
	if source == nil || e.isSmallState(size) {
		return false
	}

	// The reference removes copies and lets the log be compacted, so the machine gets its last
	// chance to report a failure first.
	e.closeFrozenBeside(g, frozen, func(err error) {
		if err != nil {
			e.endSave(g, req, err)
			return
		}
		e.remover.put(saverJob{
			do:     func() { e.endSave(g, req, e.storeReference(g, req.state, source)) },
			refuse: func() {},
		})
	})
	return true
}

// storeReference stores a reference, unless the replica has been stopped. If it was removed, its
// snapshots have been dropped, and this one would be left behind. Only e.remover calls it, so no
// drop comes between the check and the store.
func (e *Engine) storeReference(g *group, state wire.Snapshot, source snapshotstream.Source) error {
	err := e.stopReason(g)
	if err == nil {
		e.cfg.Snapshots.(referenceStore).Refer(g.id, state, source)
	}
	return err
}

// lacksOwnCopy reports whether g needs a snapshot file from which to rebuild its machine, and has
// none because it has made references instead. That happens when g may not use references any more,
// for example because it has only one voter left in members.
func (g *group) lacksOwnCopy(members *wire.Membership) bool {
	if !g.snaps.referable || g.mayRefer(members) {
		return false
	}
	first, _ := g.e.cfg.Log.Bounds(g.id)
	// The copy is lacking if there is a gap between the newest snapshot file and the first entry of
	// the log. It is also lacking if a snapshot is being made or the newest one is a reference,
	// because the log is about to be compacted up to that snapshot.
	return g.snaps.saving || g.snaps.isReference || g.e.newestReadable(g.id, true).Index+1 < first
}
