package mvcc

import (
	"errors"
	"io/fs"
	"math"
	"syscall"

	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
)

// load reads the keyspace's file and builds the machine's first view, which is the immutable state
// that readers see. It does the same after a clean stop and after a crash. The caller holds
// Store.createMu.
//
// It first removes what an unfinished rewrite or restore has left at newPath. Then it takes the
// state from the newest intact header of the file. The machine begins empty in three cases:
//
//   - The file is missing.
//   - The file is damaged. It is set aside first.
//   - The file is foreign: its header names another cluster or group as its owner (fileOwner). It
//     is set aside too.
//
// An I/O error does not prove damage. load then marks the file as suspect and fails, and the next
// call checks whether the error persists.
func (m *Machine) load() error {
	s, own := m.store, &fileOwner{m.store.cluster, m.group}
	// The operator has told this node not to open the keyspace (--leave-closed).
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

	v, err := m.readOrSetAside(*own)
	if err != nil {
		return err
	}
	if v == nil {
		// Begin empty. As in etcd, the first revision is 1, and Compacted is -1 before the first
		// compaction.
		v = &view{Revision: 1, Compacted: -1, owner: own, writer: s.writer}
	}

	// A head is the part of the state that the file's header holds, such as the revisions and the
	// owner. m.stored is the head that is in the file.
	//
	// Make own the view's owner if the file names no owner, or if it names no cluster or no writer
	// although the store knows them. The view then differs from m.stored, so the next flush writes
	// all three. Attach triggers that flush.
	m.stored = v.head
	knowsCluster := own.cluster != (fileOwner{}).cluster
	lacksWriter := v.writer == "" && s.writer != ""
	if v.owner == nil || (knowsCluster && *v.owner != *own) || lacksWriter {
		v.owner, m.ownerMissing = own, true
	}

	m.view.Store(v)

	// Each flush leaves garbage in the file, so a machine that expects much garbage gathers more
	// changes before it flushes. Expect the maximum, so that the entries of the log can be applied
	// again after the start without waiting for a flush.
	m.expectGarbage(math.Inf(1))
	// m.active makes Store.Tick, which starts the background work, visit the machine. That is
	// needed if work is outstanding: a flush, a rewrite to drop garbage, or the sweep that removes
	// compacted history from the file.
	m.active = m.unflushed() || m.hasMuchGarbage() || !m.view.Load().sweep.reached(m.stored.Compacted)
	s.setSuspect(m.group, nil)
	return nil
}

// readOrSetAside returns the view that the file holds. It returns no view and no error if the file
// is missing, or if it has set the file aside as foreign or damaged.
func (m *Machine) readOrSetAside(own fileOwner) (*view, error) {
	s := m.store
	// A file is suspect if an error in reading or writing it has stopped the group's previous
	// machine. suspect is that error, or nil.
	suspect := s.suspectReason(m.group)
	v, err := m.readFile(own, suspect)
	foreign, isForeign := errors.AsType[*foreignError](err)
	switch {
	case isForeign:
		return nil, s.setAsideForeign(foreign, v.applied)
	case errors.Is(err, syscall.EIO) && suspect == nil:
		s.setSuspect(m.group, err) // the error may be transient, so the next attempt decides
		return nil, err
	case errors.Is(err, tree.ErrDamaged):
		return nil, s.setAsideDamaged(m.group, err)
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	}
	return v, err
}

// readFile returns the view that the file holds. If the error is a *foreignError, it also returns
// the view of the foreign file. suspect is the error that stopped the group's previous machine, or
// nil. readFile checks whether that error persists.
func (m *Machine) readFile(own fileOwner, suspect error) (*view, error) {
	stored, metadata, err := m.store.pool.Load(m.path())
	if err != nil {
		return nil, err
	}

	// With these callbacks the Raft engine can tell a file that hangs from one that is only busy.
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
