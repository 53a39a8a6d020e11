package multiraft

import (
	"context"

	"flotilla/raft/wire"
)

// Watcher reports how far one group's machine has applied here. Safe for concurrent use.
type Watcher struct{ g *group }

// Watch returns the watcher of group id.
func (e *Engine) Watch(id wire.GroupID) (*Watcher, error) {
	g := e.lookup(id)
	if g == nil {
		return nil, e.countFailure(&wire.Error{Code: wire.CodeUnknownGroup, Group: id})
	}
	return &Watcher{g: g}, nil
}

// Applied returns the index up to which the local machine has applied. It never falls, and it rises
// only after the data is visible.
func (w *Watcher) Applied() wire.Index { return wire.Index(w.g.applied.Load()) }

// Wait returns nil once Applied has reached index. Otherwise a *wire.Error: CodeTimeout or
// CodeNoLeader when ctx ended first, CodeQuarantined or CodeStopped when the group is gone.
func (w *Watcher) Wait(ctx context.Context, index wire.Index) error {
	_, err := w.g.e.do(ctx, &request{group: w.g.id, g: w.g, op: opWait, index: index})
	return err
}

// beginWait parks a read without a query at the machine, unless the index is applied already.
func (r *request) beginWait() error {
	if wire.Index(r.g.applied.Load()) >= r.index {
		return nil
	}
	if fault := r.g.fault.Load(); fault != nil {
		return fault
	}
	return r.queueRead(0)
}
