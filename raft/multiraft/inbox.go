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
	// ticks is 1 if the clock has ticked since the last turn, and otherwise 0.
	ticks     int
	messages  []inboundMessage
	proposals []*proposal
	reads     []*read
	durable   []durableNotice
	batches   int // how many log batches of this worker have become durable
	applied   []appliedNotice
	tasks     []task
	bytes     int // the total size of the messages
}

// inboundMessage is one message for a group of this worker.
type inboundMessage struct {
	g *group
	m wire.Message
}

// durableNotice tells the worker w that a write to the log is durable. If the core of group g has
// asked for the write, token is the number by which that core knows it. Other writes
// (commitUpdates) have no g or token, but a function done, which the worker calls.
type durableNotice struct {
	w     *worker
	g     *group
	token raft.Token
	done  func()
}

// appliedNotice says that g's state machine has applied all entries up to index. term is the term
// of the entry at index.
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

// inbox is the queue through which other goroutines hand work to a worker. They add items under its
// lock and signal wake. At the start of each turn, the worker takes all items by swapping them for
// an empty set.
//
// While the disk is behind with the worker's earlier batches, proposals are held: a turn takes the
// other items, and leaves the proposals here (see swap).
//
// After close the inbox accepts nothing. So a request is either returned by close, and answered
// during the shutdown, or it is refused immediately.
type inbox struct {
	wake chan struct{} // capacity 1
	// maxBytes limits the size of the waiting messages. Further messages are dropped, which is safe
	// because Raft tolerates lost messages.
	maxBytes int
	// callers counts the callers that have just been answered. They are likely to send another
	// request, so the worker can wait a moment and handle those requests in one turn.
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

// put calls f under the lock to add to the pending items, and wakes the worker. It returns false
// after close.
func (b *inbox) put(f func(in *inboxItems)) bool {
	defer syncutil.Notify(b.wake)
	return b.putNoWake(f)
}

// putNoWake is like put, but does not wake the worker. It is for items that can wait for the
// next turn.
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

// mayStartBurst guesses whether more requests are about to arrive, so that the worker should wait
// for them. It returns true if exactly one request waits, and its group differs from that of the
// last request that came alone. That suggests clients of several groups. A single client that
// repeats its requests to one group never makes it return true twice in a row.
func (b *inbox) mayStartBurst() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	in := &b.mu.in
	if len(in.proposals)+len(in.reads) != 1 {
		return false
	}

	previous := b.mu.lastLoneGroup
	if len(in.proposals) == 1 {
		b.mu.lastLoneGroup = in.proposals[0].g.id
	} else {
		b.mu.lastLoneGroup = in.reads[0].g.id
	}
	return b.mu.lastLoneGroup != previous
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

// tick records a tick. Ticks that pass during a slow turn count as one. Otherwise an overloaded
// node's election timeouts would expire before it has read its peers' messages.
func (b *inbox) tick() { b.put(func(in *inboxItems) { in.ticks = 1 }) }

// persisted tells the worker that the given number of its log batches are durable, and which
// updates were in them.
func (b *inbox) persisted(notices []durableNotice, batches int) {
	b.put(func(in *inboxItems) {
		in.durable = append(in.durable, notices...)
		in.batches += batches
	})
}

// applied tells the worker up to which index a machine has applied its entries.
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

// close makes the inbox refuse all further items, and returns those that are pending.
func (b *inbox) close() inboxItems {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = true
	remaining := b.mu.in
	b.mu.in = inboxItems{}
	return remaining
}
