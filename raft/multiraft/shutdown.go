package multiraft

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// joinGrace is how long Close waits, after its ctx has ended, for goroutines that are still in a
// call to the disk or to a state machine.
const joinGrace = 5 * time.Second

// Close stops the engine gracefully. It refuses new work, hands its leaderships over to other
// nodes, and lets requests finish, until ctx ends or two election timeouts have passed. Then it
// fails the remaining requests with CodeStopped or CodeUnknownOutcome, and waits for every
// goroutine.
//
// Close may be called repeatedly, and each call returns when the engine has stopped. An error means
// that a goroutine is stuck in a call to the disk or to a state machine.
func (e *Engine) Close(ctx context.Context) error { return e.stop(ctx) }

// Kill stops the engine without handing over leaderships or finishing requests. To peers and
// callers, that looks like a crash. Kill waits for every goroutine.
func (e *Engine) Kill() {
	e.once.killed.Do(func() { close(e.killed) })
	_ = e.stop(context.Background())
}

// stop ends the engine, in two phases. Only the first call does the work, and the others wait
// for it.
//
//  1. drain is the graceful phase. The workers keep running while they hand over their leaderships
//     and finish the requests that they hold. It has a time limit, and Kill cuts it short.
//  2. shutDown closes all queues, waits for the goroutines, and fails the requests that are left.
//
// The goroutines are of two kinds. The workers and the ticker (e.looping) always end promptly. The
// log writer, the appliers and the savers (e.running) call the disk or a state machine, and may
// hang there. So the wait for them is limited.
func (e *Engine) stop(ctx context.Context) error {
	e.closing.Store(true)
	e.once.stop.Do(func() {
		e.once.start.Do(func() {}) // use up the Once, so that a later Start does nothing
		if e.started.Load() {
			e.drain(ctx)
		}
		e.stopErr = e.shutDown(ctx)
	})
	return e.stopErr
}

// drain asks the workers to finish their work, and waits until they have. It gives up when ctx
// ends, after two election timeouts, or when the engine is killed or fails.
func (e *Engine) drain(ctx context.Context) {
	select {
	case <-e.killed:
		return
	default:
	}

	limit := time.NewTimer(2 * e.cfg.ElectionTimeout)
	defer limit.Stop()
	e.beginDrain()
	for _, w := range e.workers {
		select {
		case <-w.drained:
		case <-ctx.Done():
			return
		case <-limit.C:
			return
		case <-e.killed:
			return
		case <-e.failedCh:
			return
		}
	}
}

// beginDrain has the workers hand over their leaderships. Each worker closes w.drained when it has
// nothing left to wait for.
func (e *Engine) beginDrain() {
	for _, w := range e.workers {
		w.inbox.enqueueTask(func(w *worker) {
			w.draining = true
			w.handOver()
		})
	}
}

// checkDrained closes w.drained if no leadership is left to hand over and no entry is left to wait
// for. It looks only at the groups in w.ticking, and so leaves out those that are asleep.
func (w *worker) checkDrained() {
	for _, g := range w.ticking {
		// Do not wait for a replica that is out of service, which has no core, or for any replica
		// after the log has failed permanently (halted). Their requests can never finish.
		if g.core == nil || w.halted {
			continue
		}
		v := g.view.Load()
		// The only voter of a group has nobody to hand over to.
		leads := v.role == raft.Leader && len(v.members.AllVoters()) > 1
		// Also wait for proposals that are not in the log yet (incoming) or not committed
		// (pending), and for entries that were handed to the appliers and are not applied yet.
		if leads || len(g.incoming)+g.pending.len() > 0 || g.handedOut > wire.Index(g.applied.Load()) {
			return
		}
	}
	w.draining = false
	close(w.drained)
}

// shutDown closes the queues, waits for the goroutines to end, and fails the waiting requests. A
// closed queue accepts nothing, so no request can slip in afterwards and stay unanswered.
func (e *Engine) shutDown(ctx context.Context) error {
	e.cancel(errStopped)
	remaining := make([]inboxItems, len(e.workers))
	for n, w := range e.workers {
		remaining[n] = w.inbox.close()
	}

	close(e.done)
	e.appliers.close()
	e.saver.close()
	e.metadataSaver.close()
	e.remover.close()
	// This waits for the workers and the ticker. They return promptly, because they never wait for
	// the disk or a machine.
	e.looping.Wait()
	for n, w := range e.workers {
		w.abandon(&remaining[n])
	}

	err := e.join(ctx)
	for _, w := range e.workers {
		for _, g := range w.groups {
			e.appliers.abandon(g)
		}
	}
	return err
}

// join waits for the goroutines that call the disk and the state machines. It gives up with an
// error joinGrace after ctx has ended.
func (e *Engine) join(ctx context.Context) error {
	if !e.started.Load() {
		return nil
	}
	joined := make(chan struct{})
	go func() {
		e.running.Wait()
		close(joined)
	}()
	select {
	case <-joined:
		return nil
	case <-ctx.Done():
	}

	grace := time.NewTimer(joinGrace)
	defer grace.Stop()
	select {
	case <-joined:
		return nil
	case <-grace.C:
		return fmt.Errorf("close engine: a goroutine is stuck in the log store or in a state machine: %w",
			errors.Join(errStopped, context.Cause(ctx)))
	}
}

// abandon fails the requests that wait for this worker. remaining is what its inbox held when it
// was closed. The worker's goroutine must have returned, because abandon uses the worker's state,
// and runs the remaining tasks in its place.
func (w *worker) abandon(remaining *inboxItems) {
	for _, p := range remaining.proposals {
		p.finish(Result{}, p.g.stoppedError())
	}
	for _, r := range remaining.reads {
		r.finish(nil, r.g.stoppedError())
	}
	for _, do := range remaining.tasks {
		do(w)
	}
	for _, g := range w.groups {
		g.failAll(g.stoppedError())
	}
	for i := range w.toApply {
		w.toApply[i].refuse(w.toApply[i].g.stoppedError())
	}
}
