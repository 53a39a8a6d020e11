package multiraft

import (
	"io"
	"sync"
	"sync/atomic"

	"flotilla/raft/wire"
)

// copyProgress tells how far the copies of one saver have come. The zero value is ready to use.
type copyProgress struct {
	// copies has a *queuedCopy for each group whose frozen state waits for the saver, or is being
	// written. Other groups cost no memory.
	copies sync.Map
	// written counts the bytes of all copies so far.
	written atomic.Uint64
}

// queuedCopy is the progress of one copy.
type queuedCopy struct {
	all     *copyProgress
	begun   atomic.Bool
	written atomic.Uint64
}

// add lists a copy of group id until remove is called.
func (p *copyProgress) add(id wire.GroupID) (c *queuedCopy, remove func()) {
	c = &queuedCopy{all: p}
	p.copies.Store(id, c)
	return c, func() { p.copies.CompareAndDelete(id, c) }
}

// countingWriter counts the bytes that are written to it as the progress of a copy.
type countingWriter struct {
	to   io.Writer
	copy *queuedCopy
}

// Write implements io.Writer.
func (w countingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.copy.written.Add(uint64(n))
	w.copy.all.written.Add(uint64(n))
	return n, err
}

// SnapshotProgress returns a number that keeps changing while a snapshot of group id is getting
// nearer. A caller of MakeSnapshot can so tell slow work from a disk or a machine that hangs. The
// number means nothing else, and may fall.
func (e *Engine) SnapshotProgress(id wire.GroupID) uint64 {
	g := e.lookup(id)
	if g == nil {
		return 0
	}
	listed, isQueued := e.saverOf(g).progress.copies.Load(id)
	if !isQueued {
		// The machine has yet to freeze its state. A concurrentFreezer goes on applying commands
		// meanwhile, so its counter would hide a flush that hangs.
		if _, appliesMeanwhile := g.machine.(concurrentFreezer); appliesMeanwhile {
			return 0
		}
		return g.progressCount()
	}

	c := listed.(*queuedCopy)
	if c.begun.Load() {
		return c.written.Load()
	}
	// The copy waits for those of other groups.
	return c.all.written.Load()
}
