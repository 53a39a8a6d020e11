package multiraft

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// worker is the goroutine that runs the Raft cores of a fixed share of the node's groups.
//
// A goroutine and a timer per group would not scale to thousands of groups, and each would send and
// sync on its own. A worker instead collects the work of all its groups in its inbox and deals with
// it in one pass, a turn (turn.go). A turn makes one Send per peer and lane (class of traffic), and
// one batch for the log writer.
//
// Invariants:
//
//   - Only the worker calls its cores, so they need no lock. Everybody else puts items into
//     the inbox.
//   - A turn never waits for the network, the disk or a machine. Their results come back through
//     the inbox.
//   - A group g is in w.ticking exactly if g.sleep.ticking is set, and in w.active exactly if
//     g.active is set. A turn visits only the active groups and a tick only the ticking ones. So an
//     idle group that has gone to sleep costs no time.
//   - Every log batch is counted in outstanding from submitLog until the log writer reports it as
//     durable.
//   - Once halted is set, the worker takes no more output from its cores, so the node votes and
//     acknowledges no more.
type worker struct {
	// Any goroutine may use these. All other fields belong to the worker's goroutine.
	e      *Engine
	number int // its index in Engine.workers
	inbox  *inbox
	// lastTick is the value of Engine.ticks at the last tick that the worker has processed. Other
	// goroutines can tell from it whether the worker hangs.
	lastTick atomic.Int64
	drained  chan struct{} // closed when a draining worker has no work left

	// These are the worker's groups, by how much attention they need.
	groups        []*group // all of them
	ticking       []*group // those that get ticks: all but the sleeping ones
	active        []*group // those to be visited in this turn, each once
	expiredReigns []*reign // past leaderships whose proposals may still be answered
	// withdrawn holds the commands that other nodes have withdrawn, for groups that are led here.
	withdrawn map[wire.GroupID]withdrawals

	turnBegan time.Time // when the current turn began

	// These buffers hold what one phase of a turn leaves for a later phase, which the comments
	// name. Their memory is reused from turn to turn.
	inboxItems  inboxItems        // taken out of the inbox
	died        []wire.NodeID     // nodes found dead, for handleDeaths
	rd          raft.Ready        // the output of the core that is being visited
	out         outbox            // messages, for sendBatches
	batch       logBatch          // log writes, for persist
	toApply     []applyJob        // committed entries, for apply
	readResults []readIndexResult // for handleReadIndexes
	// peakTicking is the largest length of ticking since freeBuffers last freed the buffers above.
	// They are freed again once far fewer groups are awake than that.
	peakTicking int

	// These fields say how far the disk is behind this worker.
	outstanding int // log batches on their way to the disk
	stallTicks  int // ticks for which batches have been outstanding and none became durable
	// stalled says that stallTicks has reached an election timeout, and that the leaderships were
	// offered to other nodes.
	stalled bool
	sawFull bool // whether the log's disk was full (Engine.diskFull) at the last tick
	halted  bool // the log has failed permanently

	overload overload // whether turns take so long that ticks are withheld
	draining bool     // set by Close: hand over the leaderships and finish the requests
}

// readIndexResult is a core's answer to a linearizable read: the log index that group g must have
// applied before the read is served.
type readIndexResult struct {
	g    *group
	read raft.Read
}

func newWorker(e *Engine, number int) *worker {
	return &worker{
		e:       e,
		number:  number,
		inbox:   newInbox(e.cfg.NodeBytes / e.cfg.Workers),
		out:     outbox{peers: map[wire.NodeID]*peerBuffer{}},
		drained: make(chan struct{}),
	}
}

// loop runs a turn whenever there is something to do, until done is closed.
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
			w.yieldToCallers()
			again = w.turn()
			select {
			case <-done:
				return
			default:
			}
		}
	}
}

// yieldToCallers lets callers that are ready to run add their requests to the next turn. Go runs
// the worker as soon as the first caller has woken it. Without a pause, each request would
// therefore get a turn, datagrams and a sync of its own.
//
// There are two cases. Callers that have just got an answer are likely to send their next request,
// so Gather waits briefly for them. A burst of requests to many quiet groups cannot be foreseen
// like that. So the worker also yields once if the waiting request may be the first of a burst.
func (w *worker) yieldToCallers() {
	w.inbox.callers.Gather(w.inbox.requests)
	if w.inbox.mayStartBurst() {
		runtime.Gosched()
	}
}

// activate adds g to the groups that this turn visits, unless it is among them. It also makes sure
// that g gets ticks.
func (w *worker) activate(g *group) {
	if !g.active {
		g.active = true
		w.startTicking(g)
		w.active = append(w.active, g)
	}
}

// quarantineOnPanic turns a panic in g's core into a quarantine of g. Defer it around every call of
// a core.
func (w *worker) quarantineOnPanic(g *group) {
	if r := recover(); r != nil {
		g.quarantine(fmt.Errorf("panic in the core of group %d: %v\n%s", g.id, r, debug.Stack()))
		w.evict(g)
	}
}

// addGroup makes g one of the worker's groups.
func (w *worker) addGroup(g *group) {
	g.position = int32(len(w.groups))
	w.groups = append(w.groups, g)
	// Tell the beacons, which nodes exchange in place of the heartbeats of sleeping groups, about
	// the group's members. Then let the replica campaign without waiting if it is configured to,
	// and hand it a message that may have arrived before it existed.
	w.e.beacons.setMembers(g, g.view.Load().members.Members())
	w.withActiveCore(g, g.campaignEarly)
	w.e.deliverEarly(g)
}

// removeGroup undoes addGroup for a replica that is removed.
func (w *worker) removeGroup(g *group) {
	w.evict(g)
	w.e.beacons.setMembers(g, nil)
	w.e.awake.Delete(g)
	w.e.outOfSpaceGroups.Delete(g)
	// If g is in the list, move the last group into its place.
	n := len(w.groups) - 1
	if int(g.position) <= n && w.groups[g.position] == g {
		last := w.groups[n]
		w.groups[g.position], last.position = last, g.position
		w.groups[n] = nil
		w.groups = w.groups[:n]
	}
}

// evict stops running the core of a group that is removed or quarantined. A quarantine takes a
// replica out of service after a fault.
func (w *worker) evict(g *group) {
	g.core = nil
	// The other members must wake up, since they cannot rely on this replica any more. deactivate
	// publishes a new view, which is the replica's status for other goroutines. Publishing sends
	// the members a wake-up if slept is set. Set slept even if this replica never slept: it may
	// have missed the MsgSleep with which the leader has put the others to sleep.
	g.sleep.slept = true
	g.deactivate(g.fault.Load())
}

// deactivate fails the requests that wait for g's worker, and shows the replica as a follower
// without a leader.
func (g *group) deactivate(why *wire.Error) {
	g.failAll(why)
	g.setAsleep(false)
	v := g.view.Load()
	g.publish(&view{role: raft.Follower, term: v.term, members: v.members})
}

// failAll fails the requests that the worker holds for g. The commands that are in the log already
// (g.pending) get CodeUnknownOutcome, because other replicas or the next start may still apply
// them. All other requests get the error why.
func (g *group) failAll(why *wire.Error) {
	g.pending.drop(&wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Group:  g.id,
		Cause:  why,
		Detail: why.Code.String(),
	})
	for _, p := range g.incoming {
		p.finish(Result{}, why)
	}
	g.incoming = nil
	g.reads.drop(why)
	g.failTransfers(why)
	g.snaps.drop(why)
	g.releaseCopySlot()
}
