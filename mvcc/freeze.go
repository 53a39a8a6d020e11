package mvcc

import (
	"cmp"
	"errors"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
)

var errRestored = errors.New("a snapshot was restored before the frozen state reached the file")

// freezeRequest asks for the file to be committed at exactly one view, although Apply has continued
// since. A view is an immutable state of the keyspace: the tree in the file, plus layers of changes
// in memory. A flush writes such changes to the file, and commits it. To freeze is to capture the
// state for a snapshot.
//
// A snapshot may refer to a commit of the file, in place of copying the state. All replicas take
// their snapshots at the same log entry, so the commit must hold exactly the state of that entry.
// But a large flush takes too long for Apply to wait, and another flush may be under way. So
// FreezeBeside stores a freezeRequest with the present view in Machine.pendingFreeze, and lets
// Apply go on. The next flush ends at that view, whichever goroutine runs it.
//
// That flush splits the layer of recent changes in two: the changes up to the recorded view go to
// the file, and later ones stay in memory. This works only if the layer was not replaced meanwhile.
// So flushNext and Restore, which replace it, also clear Machine.pendingFreeze.
//
// Machine.writeMu is held for that, and to record the view. Machine.fileMu is held during a flush.
type freezeRequest struct {
	at *view

	// state and err are the outcome, and are guarded by Machine.fileMu. state is a draft, or
	// working copy, of the committed state. If it is nil, the request has failed, and err may
	// say why.
	state *draft
	err   error
}

// FreezeBeside is like Freeze, but lets Apply run concurrently. The Raft engine calls it. Two calls
// must not overlap.
//
// If it may have to wait long for the disk, it first calls resume. From then on, the caller may use
// the machine as if FreezeBeside had returned. The frozen state is the one from before that call,
// and is durable when FreezeBeside returns. resume gets a counter that rises as long as the work on
// the file advances.
func (m *Machine) FreezeBeside(resume func(progress *atomic.Uint64)) (flotilla.Frozen, error) {
	// If few bytes of changes are only in memory (dirty), and no flush is running, flush them
	// without calling resume. That occupies one of the engine's goroutines, whose number thus
	// limits how many keyspaces write their files at the same time. Otherwise thousands could.
	if m.view.Load().dirty() < m.store.options.FlushBytes/smallFlushPart && m.fileMu.TryLock() {
		defer m.fileMu.Unlock()
		return m.freeze()
	}

	request := new(freezeRequest)
	guard.Locked(&m.writeMu, func() {
		request.at = m.view.Load()
		m.pendingFreeze.Store(request)
	})
	resume(&m.fileSteps)

	// Another flush may serve the request while this call waits for the lock. If the request is
	// still pending then, flush here.
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	if m.pendingFreeze.Load() == request {
		request.err = m.guardPanic(flushTask, func() error {
			_, err := m.flushNext()
			return err
		})
		m.pendingFreeze.Store(nil) // A flush that fails early has not cleared the request.
	}

	// If neither the flush nor the machine has failed, a Restore has cleared the request.
	if request.state == nil {
		return nil, cmp.Or(request.err, m.failure(), errRestored)
	}
	// The state is wholly in the file, so a snapshot can refer to it.
	return frozenInFile{&frozen{m, request.state}}, nil
}

// beginStored returns a draft of the state of the file's last commit, without the later changes in
// memory. The caller holds m.fileMu.
func (m *Machine) beginStored() (*draft, error) {
	d, err := m.begin()
	if err == nil {
		d.head = m.stored
		d.data.Map = tree.Map{Stored: d.data.Stored}
		// Drop the cached counts of keys too, which belong to the later state.
		d.counts = countSnapshot{}
	}
	return d, err
}
