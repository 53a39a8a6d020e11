package multiraft

import (
	"container/list"
	"sync"
	"sync/atomic"

	"flotilla/raft/wire"
)

// This file admits a command by its size, before anything copies it. The command is counted in the
// node, and in one backlog, which depends on where it is:
//
//   - on its way to another node, in that of the peer, because all groups share the connection;
//   - here, or waiting for a leader, in that of its group.
//
// A command that does not fit is refused, unless its request waits for room.

// backlog counts the bytes of the commands that wait for one group or one peer.
type backlog interface {
	// addBytes adds n, which may be negative, and returns the sum.
	addBytes(n int) int64
}

// byteCount is the backlog of a peer, or of a group without a replica here.
type byteCount struct{ atomic.Int64 }

func (c *byteCount) addBytes(n int) int64 { return c.Add(int64(n)) }

// peerBacklog is a byteCount whose limit is that of a connection.
type peerBacklog struct{ byteCount }

// admission holds the requests that wait for room. It is safe for concurrent use.
//
// Invariants:
//   - The waiters of a backlog are let in by their order. Among the backlogs, the oldest waiter
//     that fits its own is the next to get the node's room.
//   - Commands that could wait never take the last eighth of a limit. They refill all room at once,
//     and would leave none for a command that cannot wait.
//   - Only small commands pass a waiter. One that could wait passes only a large one, and not after
//     a backlog's worth of bytes has.
//   - Whoever frees room calls letIn afterwards, and so does a new waiter. So none is forgotten.
type admission struct {
	e       *Engine
	peers   sync.Map     // wire.NodeID -> *peerBacklog
	waiters atomic.Int64 // so that a node without waiters takes no lock

	mu     sync.Mutex
	queues map[backlog]*waitQueue
	ranks  uint64
	// nodeIsFull says that a waiter lacks room only in the node.
	nodeIsFull bool
}

type waitQueue struct {
	list.List     // of *roomWaiter
	passed    int // the bytes that have passed the first waiter
}

func (q *waitQueue) first() *roomWaiter { return q.Front().Value.(*roomWaiter) }

// roomWaiter is a request that waits for room. It is answered when its bytes are reserved.
type roomWaiter struct {
	caller
	backlog backlog
	cost    int
	rank    uint64
	element *list.Element // nil once it has left its queue
}

func (a *admission) peer(id wire.NodeID) backlog {
	b, found := a.peers.Load(id)
	if !found {
		b, _ = a.peers.LoadOrStore(id, &peerBacklog{})
	}
	return b.(*peerBacklog)
}

func (a *admission) limitOf(b backlog) int64 {
	if _, isPeer := b.(*peerBacklog); isPeer {
		return int64(max(a.e.cfg.GroupBytes, peerBytes))
	}
	return int64(a.e.cfg.GroupBytes)
}

// shortage says which limit a command exceeds.
type shortage uint8

const (
	noShortage shortage = iota
	inBacklog
	inNode
)

// allowance is how much of a limit a command may fill, in eighths.
type allowance int64

const (
	forWaiters allowance = 7
	forNew     allowance = 8
	// forAdmitted is for what must not fail only because the limit is reached: a second try, which
	// has been copied already, and an entry without a command, such as a withdrawal.
	forAdmitted allowance = 16
)

func (share allowance) of(limit int64) int64 { return limit / 8 * int64(share) }

// add counts cost in b and in the node, if it fits.
func (a *admission) add(b backlog, cost int, share allowance) shortage {
	if b.addBytes(cost) > share.of(a.limitOf(b)) {
		b.addBytes(-cost)
		return inBacklog
	}
	if a.e.bytes.Add(int64(cost)) > share.of(a.e.nodeCapacity()) {
		a.e.bytes.Add(int64(-cost))
		b.addBytes(-cost)
		return inNode
	}
	return noShortage
}

// reserve is add for a caller that does not hold the lock. A failed add has shown too high a sum
// for a moment, which may have kept a waiter out.
func (a *admission) reserve(b backlog, cost int, share allowance) shortage {
	lack := a.add(b, cost, share)
	if lack != noShortage {
		a.letIn()
	}
	return lack
}

// reserveInOrder is reserve for a new command, which must not take the room of a waiter. couldWait
// says that it will wait if it does not get in now.
func (a *admission) reserveInOrder(b backlog, cost int, couldWait bool) shortage {
	if a.waiters.Load() > 0 {
		if lack := a.checkOrder(b, cost, couldWait); lack != noShortage {
			return lack
		}
	}
	if couldWait {
		return a.reserve(b, cost, forWaiters)
	}
	return a.reserve(b, cost, forNew)
}

func (a *admission) checkOrder(b backlog, cost int, couldWait bool) shortage {
	a.mu.Lock()
	defer a.mu.Unlock()
	q, isSmall := a.queues[b], cost <= maxPassingBytes
	switch {
	case q == nil && a.nodeIsFull && !isSmall:
		return inNode
	case q == nil:
		return noShortage
	case !isSmall:
		return inBacklog
	case couldWait && (q.first().cost <= maxPassingBytes || int64(q.passed) > a.limitOf(b)):
		return inBacklog
	}
	q.passed += cost
	return noShortage
}

// release gives reserved bytes back.
func (a *admission) release(b backlog, cost int) {
	b.addBytes(-cost)
	a.releaseInNode(int64(cost))
}

// releaseInNode gives back bytes that are counted in no backlog.
func (a *admission) releaseInNode(cost int64) {
	a.e.bytes.Add(-cost)
	a.letIn()
}

// enqueue makes w wait. It may be answered before enqueue returns.
func (a *admission) enqueue(w *roomWaiter) {
	a.mu.Lock()
	if a.queues == nil {
		a.queues = map[backlog]*waitQueue{}
	}
	if a.queues[w.backlog] == nil {
		a.queues[w.backlog] = &waitQueue{}
	}
	a.ranks++
	w.rank = a.ranks
	w.element = a.queues[w.backlog].PushBack(w)
	a.waiters.Add(1)
	a.mu.Unlock()
	a.letIn()
}

// dequeue takes w out of its queue. The caller holds the lock.
func (a *admission) dequeue(w *roomWaiter) {
	q := a.queues[w.backlog]
	if q.first() == w {
		q.passed = 0
	}
	q.Remove(w.element)
	w.element = nil
	a.waiters.Add(-1)
	if q.Len() == 0 {
		delete(a.queues, w.backlog)
	}
}

// leave ends the wait of w, whose caller has given up. It gives back the bytes if w has just got
// them.
func (a *admission) leave(w *roomWaiter) {
	a.mu.Lock()
	wasLetIn := w.element == nil
	if !wasLetIn {
		a.dequeue(w)
	}
	a.mu.Unlock()
	if wasLetIn {
		a.release(w.backlog, w.cost)
	} else {
		a.letIn()
	}
}

// letIn reserves the bytes of the waiters that fit now, and answers them.
func (a *admission) letIn() {
	if a.waiters.Load() == 0 {
		return
	}
	var admitted []*roomWaiter
	a.mu.Lock()
	a.nodeIsFull = false
	for w := a.next(); w != nil; w = a.next() {
		if lack := a.add(w.backlog, w.cost, forWaiters); lack != noShortage {
			// If another command has just taken the room in the backlog, its release goes on here.
			a.nodeIsFull = lack == inNode
			break
		}
		a.dequeue(w)
		admitted = append(admitted, w)
	}
	a.mu.Unlock()
	for _, w := range admitted {
		w.respond(outcome{})
	}
}

// next returns the oldest of the first waiters that fit their backlogs, or nil. The caller holds
// the lock.
func (a *admission) next() (oldest *roomWaiter) {
	for b, q := range a.queues {
		w := q.first()
		fits := b.addBytes(0)+int64(w.cost) <= forWaiters.of(a.limitOf(b))
		if fits && (oldest == nil || w.rank < oldest.rank) {
			oldest = w
		}
	}
	return oldest
}

// overloadedError returns the refusal of a command of group id that lacks room.
func (a *admission) overloadedError(id wire.GroupID, b backlog, lack shortage) *wire.Error {
	if lack == inNode {
		return errorf(id, wire.CodeOverloaded, "%d bytes are queued on the node: try later", a.e.cfg.NodeBytes)
	}
	if _, isPeer := b.(*peerBacklog); isPeer {
		return errorf(id, wire.CodeOverloaded, "%d bytes are queued for the leader's node: try later", a.limitOf(b))
	}
	return errorf(id, wire.CodeOverloaded, "%d bytes are queued in the group: try later", a.limitOf(b))
}

// ticket is the part of a request that counts its command while no proposal does.
type ticket struct {
	// waitsForRoom says that the request waits where it would be refused with CodeOverloaded.
	waitsForRoom bool
	heldIn       backlog // where its bytes are reserved now, or nil
	heldBytes    int
	wasAdmitted  bool
	waiter       *roomWaiter // not nil in the stage awaitingRoom
}

func (r *request) cost() int { return len(r.data) + commandOverhead }

// costIn returns the bytes with which r counts in b. A connection also limits the number of its
// requests, which commands that could wait must not reach.
func (r *request) costIn(b backlog) int {
	if _, isPeer := b.(*peerBacklog); isPeer && r.waitsForRoom {
		return max(r.cost(), minPeerCost)
	}
	return r.cost()
}

// couldWaitFor reports whether r waits if b has no room. It does not if it would never fit.
func (r *request) couldWaitFor(b backlog) bool {
	limit := min(r.e.admission.limitOf(b), int64(r.e.cfg.NodeBytes))
	return r.waitsForRoom && int64(r.costIn(b)) <= forWaiters.of(limit)
}

// tryAdmit counts r in b, and no longer anywhere else.
func (r *request) tryAdmit(b backlog) shortage {
	if r.heldIn == b {
		return noShortage
	}
	r.releaseBytes()
	var lack shortage
	if r.op != opPropose || (r.wasAdmitted && !r.waitsForRoom) {
		lack = r.e.admission.reserve(b, r.costIn(b), forAdmitted)
	} else {
		lack = r.e.admission.reserveInOrder(b, r.costIn(b), r.couldWaitFor(b))
	}
	if lack == noShortage {
		r.hold(b)
	}
	return lack
}

func (r *request) hold(b backlog) {
	r.heldIn, r.heldBytes = b, r.costIn(b)
	r.wasAdmitted = true
}

// admit is tryAdmit, and reports whether r may go on. If not, r waits for room or has failed.
func (r *request) admit(b backlog) bool {
	lack := r.tryAdmit(b)
	if lack == noShortage {
		return true
	}
	a := &r.e.admission
	if !r.couldWaitFor(b) {
		r.fail(a.overloadedError(r.group, b, lack))
		return false
	}

	r.stage = awaitingRoom
	r.forwardTo = wire.NoNode
	r.waiter = &roomWaiter{backlog: b, cost: r.costIn(b)}
	r.waiter.done = make(chan outcome, 1)
	r.waiter.callback = r.callback
	r.local = &r.waiter.caller
	a.enqueue(r.waiter)
	return false
}

// endWaitForRoom goes on after r was let in.
func (r *request) endWaitForRoom() {
	r.hold(r.waiter.backlog)
	r.waiter, r.local = nil, nil
	r.stage = attempting
}

// cancelWaitForRoom ends r, which has had no effect, with the cause for which it waits no longer.
func (r *request) cancelWaitForRoom(cause error) {
	r.e.admission.leave(r.waiter)
	refusal := r.e.admission.overloadedError(r.group, r.waiter.backlog, inBacklog)
	refusal.Cause = cause
	if r.e.closing.Load() {
		refusal = &wire.Error{Code: wire.CodeStopped, Group: r.group}
	}
	r.waiter = nil
	r.fail(refusal)
}

func (r *request) releaseBytes() {
	if b := r.heldIn; b != nil {
		r.heldIn = nil
		r.e.admission.release(b, r.heldBytes)
	}
}
