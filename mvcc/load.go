package mvcc

import (
	"errors"
	"io/fs"
	"math"
	"syscall"

	"flotilla/internal/replica/guard"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/state"
)

// load builds the first view, after a clean stop and after a crash alike. It removes a new file
// that was never installed, and takes the state from the newest intact header. If the file is
// missing, the machine begins empty. If it is damaged or another keyspace's, it is set aside first.
// The caller holds Store.createMu.
func (m *Machine) load() error {
	s, own := m.store, &fileOwner{m.store.cluster, m.group}
	if s.options.Guard.LeftClosed(m.group) {
		return guard.ErrLeftClosed
	}
	if err := removeFile(m.newPath()); err != nil {
		return err
	}
	if repaired, err := s.pool.RepairHeaders(m.path()); repaired || err != nil {
		s.options.Logger.Warn("a header of a keyspace's file has flipped bits, and is written again",
			"group", m.group, "error", err)
	}

	// A file is suspect if an error of it has stopped the group's previous machine.
	suspect := s.suspectReason(m.group)
	v, err := m.readFile(*own, suspect)
	foreign, isForeign := errors.AsType[*foreignError](err)
	switch {
	case isForeign:
		err = s.setAsideForeign(foreign, v.applied)
		v = nil
	case errors.Is(err, syscall.EIO) && suspect == nil:
		s.setSuspect(m.group, err) // the error may be transient, so the next attempt decides
	case errors.Is(err, tree.ErrDamaged):
		v, err = nil, s.setAsideDamaged(m.group, err)
	case errors.Is(err, fs.ErrNotExist):
		v, err = nil, nil
	}
	if err != nil {
		return err
	}

	if v == nil {
		v = &view{head: head{Head: state.Head{Revision: 1, Compacted: -1}, owner: own}}
	}

	// Give the view this owner if the file names none, or lacks the cluster. The view then differs
	// from m.stored, so the next flush writes the owner. Attach triggers that flush.
	m.stored = v.head
	if v.owner == nil || *v.owner != *own && own.cluster != (fileOwner{}).cluster {
		v.owner, m.ownerMissing = own, true
	}

	m.view.Store(v)

	// Begin with the largest flush size, so that applying the log again waits for no flush.
	m.expectGarbage(math.Inf(1))
	// Tick must visit the machine if a flush, a rewrite or a sweep is outstanding.
	m.active = m.unflushed() || m.hasMuchGarbage() || !m.view.Load().sweep.reached(m.stored.Compacted)
	s.setSuspect(m.group, nil)
	return nil
}

// readFile returns the view that the file holds. If the error is a *foreignError, it also returns
// the view of the foreign file. suspect is the error that stopped the group's previous machine, or
// nil. readFile checks whether that error persists.
func (m *Machine) readFile(own fileOwner, suspect error) (*view, error) {
	stored, metadata, err := m.store.pool.Load(m.path())
	if err != nil {
		return nil, err
	}

	stored.File.BeginRead = m.beginRead
	stored.File.Advanced = m.fileAdvanced
	v := &view{data: tree.Map{Stored: stored}}
	v.head, v.sweep, err = readMetadata(metadata)
	if err != nil {
		return nil, err
	}
	if err := v.owner.check(m.path(), own); err != nil || suspect == nil {
		return v, err
	}

	if err := tree.Recheck(m.path(), suspect); err != nil {
		return nil, err
	}
	return v, m.store.syncDir(m.store.dir) // the suspect error may have been a failure of this sync
}
