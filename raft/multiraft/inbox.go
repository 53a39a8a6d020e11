package multiraft

import (
	"sync"

	"flotilla/internal/util/syncutil"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// inboxItems is what other goroutines queue for a worker between two of its turns. A turn is one
// pass of the worker through its loop: it takes all items, steps the Raft cores of its groups, and
// submits what they want written as one batch to the log writer.
type inboxItems struct {
	ticks     int
	messages  []inboundMessage
	proposals []*proposal
	reads     []*read
	durable   []durableNotice
	batches   int // log batches of this worker that became durable
	applied   []appliedNotice
	tasks     []task
	bytes     int // the size of messages
}

// inboundMessage is one message for a group of this worker.
type inboundMessage struct {
	g *group
	m wire.Message
}

// durableNotice says that the write with token of g's core is durable. A write that comes from no
// core (commitUpdates) has done in place of g and token, and the worker calls that.
type durableNotice struct {
	w     *worker
	g     *group
	token raft.Token
	done  func()
}

// appliedNotice says that a group's machine has applied up to index, an entry of term.
type appliedNotice struct {
	g     *group
	index wire.Index
	term  wire.Term
}

// task is a function that the worker runs at the start of a turn. It serves for infrequent work.
type task func(w *worker)

// reset empties the lists and keeps their memory. No item stays reachable from them.
func (in *inboxItems) reset() {
	clear(in.messages)
	clear(in.proposals)
	clear(in.reads)
	clear(in.durable)
	clear(in.applied)
	clear(in.tasks)
	*in = inboxItems{
		messages: in.messages[:0], proposals: in.proposals[:0], reads: in.reads[:0],
		durable: in.durable[:0], applied: in.applied[:0], tasks: in.tasks[:0],
	}
}

// inbox collects a worker's pending items, which each turn swaps for an empty set. After close it
// accepts nothing, so every request is either answered by the shutdown or refused immediately.
//
// While the disk is behind with the worker's earlier batches, proposals are held: a turn takes the
// other items, and leaves the proposals here (see swap).
type inbox struct {
	wake chan struct{} // capacity 1
	// maxBytes bounds the messages waiting; more of them are dropped, which raft survives.
	maxBytes int
	// callers counts the callers that were just answered, so that the worker can wait a moment for
	// their next requests.
	callers syncutil.Coalescer

	mu struct {
		sync.Mutex
		closed bool
		in     inboxItems
		// proposalsHeld says that the last swap left the proposals here, because the disk
		// is behind.
		proposalsHeld bool
		// lastLoneGroup is the group of the last request that mayStartBurst found alone in
		// the inbox.
		lastLoneGroup wire.GroupID
	}
}

func newInbox(maxBytes int) *inbox {
	return &inbox{wake: make(chan struct{}, 1), maxBytes: maxBytes}
}

// put lets f add to the pending items, and wakes the worker. It returns false after close.
func (b *inbox) put(f func(in *inboxItems)) bool {
	defer syncutil.Notify(b.wake)
	return b.putNoWake(f)
}

// putNoWake is put for items that can wait until something else wakes the worker.
func (b *inbox) putNoWake(f func(in *inboxItems)) bool {
	b.mu.Lock()
	open := !b.mu.closed
	if open {
		f(&b.mu.in)
	}
	b.mu.Unlock()
	return open
}

// propose queues p. It returns false after close. While proposals are held it does not wake the
// worker, because the log writer will do so when a batch is durable.
func (b *inbox) propose(p *proposal) bool {
	b.mu.Lock()
	open, proposalsHeld := !b.mu.closed, b.mu.proposalsHeld
	if open {
		b.mu.in.proposals = append(b.mu.in.proposals, p)
	}
	b.mu.Unlock()
	if !proposalsHeld {
		syncutil.Notify(b.wake)
	}
	return open
}

// requests returns how many proposals and reads wait.
func (b *inbox) requests() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.mu.in.proposals) + len(b.mu.in.reads)
}

// mayStartBurst guesses whether more requests are about to arrive. It reports true if exactly one
// request waits, and its group differs from that of the last request that came alone. That suggests
// clients of several groups. A single client that repeats its requests to one group is never taken
// for the start of a burst.
func (b *inbox) mayStartBurst() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	in, last := &b.mu.in, b.mu.lastLoneGroup
	switch {
	case len(in.proposals)+len(in.reads) != 1:
		// No request is alone. lastLoneGroup stays as it is, so the result is false.
	case len(in.proposals) == 1:
		b.mu.lastLoneGroup = in.proposals[0].g.id
	default:
		b.mu.lastLoneGroup = in.reads[0].g.id
	}
	return b.mu.lastLoneGroup != last
}

// read queues r. It returns false after close.
func (b *inbox) read(r *read) bool {
	return b.put(func(in *inboxItems) { in.reads = append(in.reads, r) })
}

// enqueueTask queues t. It returns false after close.
func (b *inbox) enqueueTask(t task) bool {
	return b.put(func(in *inboxItems) { in.tasks = append(in.tasks, t) })
}

// deliver queues messages and returns how many it dropped because the inbox is full. Control
// messages such as votes and heartbeats may use twice the limit, so that appends cannot
// starve them.
func (b *inbox) deliver(inbound []inboundMessage) (dropped int) {
	b.put(func(in *inboxItems) {
		for i := range inbound {
			limit := b.maxBytes
			if inbound[i].m.Type.Lane() == wire.LaneControl {
				limit *= 2
			}
			size := inbound[i].m.Size()
			if in.bytes+size > limit {
				dropped++
				continue
			}
			in.bytes += size
			in.messages = append(in.messages, inbound[i])
		}
	})
	return dropped
}

// tick records a tick. Ticks missed during a slow turn count as one, so that an overloaded node
// does not mistake its peers for silent.
func (b *inbox) tick() { b.put(func(in *inboxItems) { in.ticks = 1 }) }

// persisted tells the worker that the given number of its log batches are durable, and which
// updates were in them.
func (b *inbox) persisted(notices []durableNotice, batches int) {
	b.put(func(in *inboxItems) {
		in.durable = append(in.durable, notices...)
		in.batches += batches
	})
}

// applied reports how far a machine got.
func (b *inbox) applied(notice appliedNotice) {
	b.put(func(in *inboxItems) { in.applied = append(in.applied, notice) })
}

// appliedNoWake is like applied, but does not wake the worker. The notice waits for the next turn.
// That turn comes within a tick, because a group keeps getting ticks until its worker knows that
// all its entries are applied.
func (b *inbox) appliedNoWake(notice appliedNotice) {
	b.putNoWake(func(in *inboxItems) { in.applied = append(in.applied, notice) })
}

// swap exchanges the inbox's items with the worker's. The worker passes an empty set in items, and
// finds the pending items there afterwards.
//
// awaited is how many of the worker's log batches must become durable before it takes more
// proposals. If the pending items report fewer, the proposals stay in the inbox.
func (b *inbox) swap(items *inboxItems, awaited int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.in, *items = *items, b.mu.in
	b.mu.proposalsHeld = items.batches < awaited
	if b.mu.proposalsHeld {
		// Swap the proposals back.
		b.mu.in.proposals, items.proposals = items.proposals, b.mu.in.proposals
	}
}

// freeBuffers frees the spare capacity of the lists that grow with the number of groups.
func (b *inbox) freeBuffers() {
	b.mu.Lock()
	defer b.mu.Unlock()
	in := &b.mu.in
	in.messages = append([]inboundMessage(nil), in.messages...)
	in.durable = append([]durableNotice(nil), in.durable...)
	in.applied = append([]appliedNotice(nil), in.applied...)
}

// close refuses everything from now on and returns what had come in.
func (b *inbox) close() inboxItems {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = true
	remaining := b.mu.in
	b.mu.in = inboxItems{}
	return remaining
}
