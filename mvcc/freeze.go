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

// freezeRequest asks for a commit of exactly one view, although Apply has continued since.
//
// A snapshot may refer to a commit of the file, and all replicas take theirs at the same entry. But
// a large flush takes too long for Apply to wait, and another may be under way. So the view is
// recorded, and the next flush ends there, whoever runs it.
//
// That flush splits the recent layer in two: the changes up to the recorded view go to the file,
// and later ones stay in memory. This works only if the layer was not replaced meanwhile. So
// flushNext and Restore, which replace it, also clear Machine.pendingFreeze, under Machine.writeMu.
type freezeRequest struct {
	at *view

	// The outcome, under Machine.fileMu: a draft of the committed state, or why there is none.
	state *draft
	err   error
}

// FreezeBeside is a Freeze that lets Apply run concurrently. The engine calls it. If it may have to
// wait long for the disk, it first calls resume, and from then on the caller may use the machine as
// if FreezeBeside had returned. The frozen state is the one from before resume, and is durable on
// return. resume gets a counter that rises while the work on the file advances. Two calls must not
// overlap.
func (m *Machine) FreezeBeside(resume func(progress *atomic.Uint64)) (flotilla.Frozen, error) {
	// A small flush keeps its caller waiting. Otherwise thousands of keyspaces could write their
	// files at the same time.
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

	// Another flush may serve the request while this call waits for the lock.
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	if m.pendingFreeze.Load() == request {
		request.err = m.guardPanic(flushTask, func() error {
			_, err := m.flushNext()
			return err
		})
		m.pendingFreeze.Store(nil) // a flush that fails early leaves it there
	}

	if request.state == nil {
		return nil, cmp.Or(request.err, m.failure(), errRestored)
	}
	return flushed{&frozen{m, request.state}}, nil
}

// beginStored is begin for the state of the last commit. The caller holds m.fileMu.
func (m *Machine) beginStored() (*draft, error) {
	d, err := m.begin()
	if err == nil {
		d.head = m.stored
		d.data.Map = tree.Map{Stored: d.data.Stored}
		d.counts = countSnapshot{}
	}
	return d, err
}
