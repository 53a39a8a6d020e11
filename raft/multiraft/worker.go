package multiraft

import (
	"fmt"
	"runtime/debug"
	"sync/atomic"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// worker owns the cores of its groups. Only it calls them, so they need no lock. Other goroutines put mail into its inbox, and
// turn takes it out. They may use only e, number, inbox, ticked and drained.
type worker struct {
	e      *Engine
	number int
	inbox  *inbox
	ticked atomic.Int64 // Engine.ticks at the last tick taken in; anyone may read it

	groups  []*group
	ticking []*group  // those that do not rest
	active  []*group  // to be visited in this turn, each once
	lapsed  []*tenure // those that have lapsed and not ended
	mail    mail      // taken out of the inbox in this turn

	rd      raft.Ready
	out     outbox
	batch   logBatch
	toApply []applyJob
	answers []readAnswer

	outstanding int // log batches on their way to the disk
	stallTicks  int // ticks since one of them was handed over or one became durable
	peakTicking int // the most groups that were ticking since the buffers were last freed
	overload    overload
	stalled     bool
	sawFull     bool // Engine.full as of the last tick
	halted      bool
	draining    bool
	drained     chan struct{} // closed once when a draining worker has nothing left
}

// readAnswer is the answer of a core to one read index round.
type readAnswer struct {
	g    *group
	read raft.Read
}

func newWorker(e *Engine, number int) *worker {
	return &worker{
		e: e, number: number, inbox: newInbox(e.cfg.NodeBytes / e.cfg.Workers),
		out: outbox{peers: map[wire.NodeID]*peerBuffer{}}, drained: make(chan struct{}),
	}
}

// loop turns whenever there is something to do, until done is closed.
func (w *worker) loop(done <-chan struct{}) {
	w.out.clock.start(w)
	defer w.out.clock.timer.Stop()
	for {
		select {
		case <-done:
			return
		case <-w.inbox.wake:
		}
		for again := true; again; {
			w.inbox.callers.Gather(w.inbox.requests)
			again = w.turn()
			select {
			case <-done:
				return
			default:
			}
		}
	}
}

// activate puts g on this turn's list unless it is there.
func (w *worker) activate(g *group) {
	if !g.active {
		g.active = true
		w.startTicking(g)
		w.active = append(w.active, g)
	}
}

// contain turns a panic in g's core into a quarantine of g. Defer it around every call of a core.
func (w *worker) contain(g *group) {
	if r := recover(); r != nil {
		g.quarantine(fmt.Errorf("panic in the core of group %d: %v\n%s", g.id, r, debug.Stack()))
		w.evict(g)
	}
}

// adopt makes g one of the worker's groups.
func (w *worker) adopt(g *group) {
	g.slot = len(w.groups)
	w.groups = append(w.groups, g)
	w.e.beacons.share(g, g.view.Load().members.Members())
	w.visit(g, g.standEarly)
	w.e.deliverEarly(g)
}

// disown undoes adopt for a replica that is removed.
func (w *worker) disown(g *group) {
	w.evict(g)
	w.e.beacons.share(g, nil)
	w.e.awake.Delete(g)
	w.e.spaceless.Delete(g)
	if n := len(w.groups) - 1; g.slot <= n && w.groups[g.slot] == g {
		last := w.groups[n]
		w.groups[g.slot], last.slot = last, g.slot
		w.groups[n] = nil
		w.groups = w.groups[:n]
	}
}

// evict ends a quarantined group's part in the loop.
func (w *worker) evict(g *group) {
	g.core = nil
	g.sleep.slept = true // even if this replica missed the MsgSleep
	g.standDown(g.fault.Load())
}

// standDown fails the requests that wait for g's worker, and shows the replica as a follower without a leader.
func (g *group) standDown(why *wire.Error) {
	g.answerAll(why)
	g.setAsleep(false)
	v := g.view.Load()
	g.publish(&view{role: raft.Follower, term: v.term, members: v.members})
}

// answerAll fails the requests that the worker holds for g. Commands in the log get CodeUnknownOutcome, because other replicas or
// the next start may still apply them.
func (g *group) answerAll(why *wire.Error) {
	g.pending.drop(&wire.Error{Code: wire.CodeUnknownOutcome, Group: g.id, Cause: why, Detail: why.Code.String()})
	for _, p := range g.incoming {
		p.settle(Result{}, why)
	}
	g.incoming = nil
	g.reads.drop(why)
	g.endTransfers(why)
	g.snaps.drop(why)
}
