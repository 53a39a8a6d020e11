package multiraft

import (
	"context"

	"flotilla/raft/wire"
)

// Watcher reports how far this node's state machine of one group has applied the log. It is safe
// for concurrent use.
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

// CommittedInLog returns the index up to which the stored log is known to hold only committed
// entries. It is below Applied only at the end of a snapshot's installation: the machine then has
// the snapshot's state, and the log may still end with entries that a later leader has replaced.
func (w *Watcher) CommittedInLog() wire.Index {
	first, _ := w.g.e.cfg.Log.Bounds(w.g.id)
	return max(wire.Index(w.g.logCommit.Load()), max(first, 1)-1)
}

// Err returns why the replica is out of service, removed or replaced, or nil while it is in
// service. Once it is not nil, the stored log may be that of another replica.
func (w *Watcher) Err() error {
	if fault := w.g.fault.Load(); fault != nil {
		return fault
	}
	return nil
}

// Wait blocks until Applied has reached index, and then returns nil. Any error is a *wire.Error.
// Its code is CodeTimeout or CodeNoLeader if ctx has ended first, and CodeQuarantined or
// CodeStopped if the replica is out of service or has stopped. A replica that has failed to start
// has reached no index, whatever Applied says.
func (w *Watcher) Wait(ctx context.Context, index wire.Index) error {
	_, err := w.g.e.do(ctx, &request{group: w.g.id, g: w.g, op: opWait, index: index})
	return err
}

// beginWait starts the request of Watcher.Wait. If r.index is not applied yet, it queues r as a
// read that has no query. Such a read only waits until the machine has applied r.index.
func (r replicaRequest) beginWait() error {
	if !r.g.failedToStart && wire.Index(r.g.applied.Load()) >= r.index {
		return nil
	}
	if fault := r.g.fault.Load(); fault != nil {
		return fault
	}
	return r.queueRead(0)
}
