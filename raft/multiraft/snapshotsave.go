package multiraft

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// saver is a goroutine that runs slow disk work, one job at a time, so that snapshots leave disk
// time for the log. A snapshot is made in three steps, by three goroutines:
//
//  1. The applier, which runs the group's machine, has the machine freeze its state between two
//     entries (freeze). The result is an unchanging view, a Frozen.
//  2. A saver writes that view to the snapshot store, while the machine goes on (write).
//  3. The group's worker is told the result (finishSave).
//
// Group 0 has a saver of its own, and so has the removal of snapshots, so that neither waits for a
// large state to be written. All calls of a machine go through callIsolated, which turns a panic
// into an error for which guard.Aborted is true.
type saver struct {
	wake     chan struct{} // capacity 1
	helpers  atomic.Int64  // further goroutines, started by addSaverIfBlocked
	progress copyProgress

	mu struct {
		sync.Mutex
		queue  []saverJob
		closed bool
	}
}

// saverJob is one job of a saver. Either do or refuse is called.
type saverJob struct{ do, refuse func() }

func newSaver() *saver { return &saver{wake: make(chan struct{}, 1)} }

// put queues job, or refuses it after close.
func (s *saver) put(job saverJob) {
	s.mu.Lock()
	open := !s.mu.closed
	if open {
		s.mu.queue = append(s.mu.queue, job)
	}
	s.mu.Unlock()
	if !open {
		job.refuse()
		return
	}
	syncutil.Notify(s.wake)
}

// run does the next job. It returns false if there is none.
func (s *saver) run() bool {
	s.mu.Lock()
	if len(s.mu.queue) == 0 {
		s.mu.Unlock()
		return false
	}
	job := s.mu.queue[0]
	s.mu.queue[0] = saverJob{}
	s.mu.queue = s.mu.queue[1:]
	s.mu.Unlock()
	job.do()
	return true
}

// waiting reports whether run would find something.
func (s *saver) waiting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.queue) > 0
}

// loop runs jobs until done is closed. A write in progress stops when Engine.ctx ends.
func (s *saver) loop(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-s.wake:
			for s.run() {
			}
		}
	}
}

// close refuses what is queued and everything from now on.
func (s *saver) close() {
	s.mu.Lock()
	left := s.mu.queue
	s.mu.queue, s.mu.closed = nil, true
	s.mu.Unlock()
	for _, job := range left {
		job.refuse()
	}
}

// freezeRequest is a request to make a snapshot of the machine's current state.
type freezeRequest struct {
	// state describes the snapshot to make, and does not hold the machine's data. mayRefer says
	// that the snapshot may be a reference to the machine's own file, instead of a copy.
	state    wire.Snapshot
	mayRefer bool
	// unreadable is the Source for that reference if the machine is a sizedMachine, or else nil.
	unreadable *unreadableState

	// lastCommand is the index of the machine's last command when it was frozen. Once the frozen
	// state is durable, a machine on disk restarts at that index or later.
	lastCommand uint64
}

// concurrentFreezer is a Snapshotter that can make a frozen state durable while it applies further
// commands, as a keyspace does.
type concurrentFreezer interface {
	// FreezeBeside is Freeze, but may call resume once before it returns, as soon as the state is
	// fixed. The group then goes on applying commands while FreezeBeside writes to the disk. The
	// machine passes resume a counter that it raises as that writing progresses, so that the engine
	// can tell whether it is stuck.
	FreezeBeside(resume func(progress *atomic.Uint64)) (Frozen, error)
}

// freeze has the machine freeze its state, which is then written while the machine continues. A
// concurrentFreezer is called in another goroutine, and the applier waits only until it calls
// resume or returns. An engine that was not started is driven by a Stepper and must start no
// goroutine, so it uses the plain Freeze.
func (a *applier) freeze(g *group, req *freezeRequest) error {
	e := a.e
	req.lastCommand = g.apply.lastCommand.Load()
	if req.unreadable != nil {
		if err := e.measure(g, req.unreadable); err != nil {
			return err
		}
	}

	m, ok := g.snaps.machine.(concurrentFreezer)
	if !ok || !e.started.Load() {
		return e.freezeAndSave(g, req, func(*machineCall) (Frozen, error) {
			return g.snaps.machine.Freeze()
		})
	}

	// The channel has room for two sends, one by resume and one at the end. The applier takes
	// the first.
	resumed := make(chan error, 2)
	ended := make(chan struct{})
	g.apply.freezeEnded = ended
	e.running.Go(func() {
		defer close(ended)
		err := e.freezeAndSave(g, req, func(c *machineCall) (Frozen, error) {
			return m.FreezeBeside(func(progress *atomic.Uint64) {
				// From here on, judge by progress whether this call is stuck.
				e.calls.continueAsFlush(c, progress)
				resumed <- nil
			})
		})
		if err != nil {
			g.quarantine(err)
		}
		resumed <- err
	})
	return <-resumed
}

// awaitFreeze waits until no FreezeBeside is in progress. The applier does so before the machine is
// restored, closed or replaced.
func (s *applyState) awaitFreeze() {
	if s.freezeEnded != nil {
		<-s.freezeEnded
	}
}

// freezeAndSave calls freeze and has the state saved. It returns only errors that must take the
// replica out of service: a panic, a machine that asks to be opened again (ErrReopen), and a Freeze
// without a result.
func (e *Engine) freezeAndSave(g *group, req *freezeRequest, freeze func(*machineCall) (Frozen, error)) error {
	var frozen Frozen
	err := e.callIsolated(g.id, "Freeze", func(c *machineCall) (err error) {
		frozen, err = freeze(c)
		return err
	})
	switch {
	case guard.Aborted(err), errors.Is(err, ErrReopen):
		return fmt.Errorf("freeze group %d: %w", g.id, err)
	case err == nil && frozen == nil:
		return fmt.Errorf("freeze group %d: %w", g.id, errNotFrozen)
	case err != nil:
		// An ordinary error fails only this snapshot, which the worker tries again later.
		g.w.inbox.enqueueTask(func(w *worker) { w.finishSave(g, req, err) })
	default:
		// Freezing has made the state of a machine on disk durable, so the log may be compacted up
		// to here.
		g.durableApplied.Store(req.lastCommand)
		e.queueSave(g, req, frozen)
	}
	return nil
}

// queueSave has a saver make a snapshot of frozen. For a large state on disk, a reference to the
// machine's file may take the place of a copy.
func (e *Engine) queueSave(g *group, req *freezeRequest, frozen Frozen) {
	if req.mayRefer && e.saveReference(g, req, frozen) {
		return
	}
	s := e.saverOf(g)
	progress, unlist := s.progress.add(g.id)
	s.put(saverJob{
		do: func() {
			defer unlist()
			progress.begun.Store(true)
			err := e.write(g, req.state, frozen, progress)
			e.endSave(g, req, errors.Join(err, e.closeFrozenInSaver(g, frozen)))
		},
		refuse: func() {
			unlist()
			e.discard(g, frozen)
		},
	})
}

// endSave tells the worker whether a snapshot was made of a frozen state, which has been closed.
func (e *Engine) endSave(g *group, req *freezeRequest, err error) {
	if guard.Aborted(err) {
		g.quarantine(fmt.Errorf("write the state of group %d: %w", g.id, err))
	}
	g.w.inbox.enqueueTask(func(w *worker) { w.finishSave(g, req, err) })
}

// write copies a frozen state to a file of the store.
func (e *Engine) write(g *group, state wire.Snapshot, frozen Frozen, progress *queuedCopy) error {
	return e.cfg.Snapshots.Save(g.id, state, func(w io.Writer) error {
		to := &snapshotWriter{to: countingWriter{w, progress}, g: g}
		var counted int64
		err := e.callIsolated(g.id, methodWriteTo, func(c *machineCall) (err error) {
			to.call = c
			counted, err = frozen.WriteTo(to)
			return err
		})
		if err := to.finish(counted, err); err != nil {
			return err
		}
		// Fail if the replica was removed meanwhile. Its snapshots have been dropped, and this one
		// would be left behind.
		return e.stopReason(g)
	})
}

// stopReason returns an error if the engine has stopped or g has a fault. g may be nil.
func (e *Engine) stopReason(g *group) error {
	if e.ctx.Err() != nil {
		return errStopped
	}
	if g != nil && g.fault.Load() != nil {
		return g.fault.Load()
	}
	return nil
}

// dropSnapshots has the remover drop the snapshots of a group and call onDone, so that no worker
// waits for the disk.
func (e *Engine) dropSnapshots(id wire.GroupID, onDone func(error)) {
	if e.cfg.Snapshots == nil {
		onDone(nil)
		return
	}
	e.remover.put(saverJob{
		do:     func() { onDone(e.cfg.Snapshots.Drop(id)) },
		refuse: func() { onDone(&wire.Error{Code: wire.CodeStopped, Group: id}) },
	})
}

func (e *Engine) closeFrozen(g *group, f Frozen) error {
	return e.callIsolated(g.id, methodCloseFrozen, func(*machineCall) error { return f.Close() })
}

// closeFrozenInSaver is closeFrozen for a saver, which counts as blocked meanwhile
// (addSaverIfBlocked).
func (e *Engine) closeFrozenInSaver(g *group, f Frozen) error {
	return e.callIsolated(g.id, methodCloseFrozen, func(c *machineCall) error {
		c.holdsSaver.Store(true)
		return f.Close()
	})
}

// closeFrozenBeside closes f and calls onDone with the result. That happens in a goroutine of its
// own, so that a machine that blocks holds up nobody else. A group makes one snapshot at a time,
// which bounds these goroutines. An engine that was not started must start none.
func (e *Engine) closeFrozenBeside(g *group, f Frozen, onDone func(error)) {
	run := func() { onDone(e.closeFrozen(g, f)) }
	if e.started.Load() {
		e.running.Go(run)
	} else {
		run()
	}
}

// discard closes a state that is not written because the engine stops. It does not wait, so that
// Close keeps its deadline if the machine blocks.
func (e *Engine) discard(g *group, f Frozen) { e.closeFrozenBeside(g, f, func(error) {}) }

// saverOf returns the saver that writes g's snapshots.
func (e *Engine) saverOf(g *group) *saver {
	if g.id == wire.MetadataGroup && e.started.Load() {
		return e.metadataSaver
	}
	return e.saver
}

// addSaverIfBlocked starts another goroutine for the snapshots that wait, if all present savers are
// in a machine's code, so that one slow machine does not hold up the others. inMachines is how many
// savers are in such code. While a saver is in the store, the disk or its pace is the limit, and
// another one would not help.
func (e *Engine) addSaverIfBlocked(inMachines int) {
	s := e.saver
	savers := 1 + int(s.helpers.Load())
	if inMachines < savers || savers >= e.cfg.MaxApplyWorkers || !s.waiting() {
		return
	}
	s.helpers.Add(1)
	e.running.Go(func() {
		defer s.helpers.Add(-1)
		for s.run() {
		}
	})
}
