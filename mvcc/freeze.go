package mvcc

import (
	"cmp"
	"errors"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc/internal/tree"
)

var errRestored = errors.New("a snapshot was restored before the frozen state reached the file")

// freezeRequest asks for the file to be committed at exactly one view, although Apply has continued
// since. A view is an immutable state of the keyspace: the tree in the file, plus layers of changes
// in memory. A flush writes such changes to the file, and commits it.
//
// A snapshot may refer to a commit of the file, in place of copying the state. All replicas take
// their snapshots at the same log entry, so the commit must hold exactly the state of that entry.
// But a large flush takes too long for Apply to wait, and another flush may be under way. So
// FreezeBeside records the view in Machine.pendingFreeze, and lets Apply go on. The next flush ends
// at that view, whoever runs it.
//
// That flush splits the layer of recent changes in two: the changes up to the recorded view go to
// the file, and later ones stay in memory. This works only if the layer was not replaced meanwhile.
// So flushNext and Restore, which replace it, also clear Machine.pendingFreeze, under
// Machine.writeMu.
type freezeRequest struct {
	at *view

	// The outcome, under Machine.fileMu. state is a draft, or working copy, of the committed state.
	// If it is nil, err may say why.
	state *draft
	err   error
}

// FreezeBeside is a Freeze that lets Apply run concurrently. The engine calls it. If it may have to
// wait long for the disk, it first calls resume, and from then on the caller may use the machine as
// if FreezeBeside had returned. The frozen state is the one from before resume, and is durable on
// return. resume gets a counter that rises while the work on the file advances. Two calls must not
// overlap.
func (m *Machine) FreezeBeside(resume func(progress *atomic.Uint64)) (flotilla.Frozen, error) {
	// If few changes are only in memory (dirty), and no flush is running, flush them without
	// calling resume. That keeps the engine's goroutine busy, which bounds how many keyspaces write
	// their files at the same time. Otherwise thousands could.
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
		m.pendingFreeze.Store(nil) // a flush that fails early leaves the request pending
	}

	// If neither the flush nor the machine has failed, a Restore has cleared the request.
	if request.state == nil {
		return nil, cmp.Or(request.err, m.failure(), errRestored)
	}
	return flushed{&frozen{m, request.state}}, nil
}

// beginStored returns a draft of the state of the file's last commit, without the later changes in
// memory. The caller holds m.fileMu.
func (m *Machine) beginStored() (*draft, error) {
	d, err := m.begin()
	if err == nil {
		d.head = m.stored
		d.data.Map = tree.Map{Stored: d.data.Stored}
		d.counts = countSnapshot{}
	}
	return d, err
}
