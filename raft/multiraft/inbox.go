package multiraft

import (
	"sync"

	"flotilla/internal/util/syncutil"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// mail is what others hand to a worker between two of its turns.
type mail struct {
	ticks     int
	messages  []letter
	proposals []*proposal
	reads     []*read
	durable   []durableMark
	batches   int // log batches of this worker that became durable
	applied   []appliedMark
	orders    []order
	bytes     int // of messages
}

// letter is one message for a group of this worker.
type letter struct {
	g *group
	m wire.Message
}

// durableMark says that g's log is durable up to token. For an update from commitAlone, the worker calls done instead.
type durableMark struct {
	w     *worker
	g     *group
	token raft.Token
	done  func()
}

// appliedMark says that a group's machine has applied up to index, an entry of term.
type appliedMark struct {
	g     *group
	index wire.Index
	term  wire.Term
}

// order is a function that the worker runs at the start of a turn. It serves for infrequent work.
type order func(w *worker)

// reset empties m and keeps its memory; nothing stays reachable from it.
func (m *mail) reset() {
	clear(m.messages)
	clear(m.proposals)
	clear(m.reads)
	clear(m.durable)
	clear(m.applied)
	clear(m.orders)
	*m = mail{
		messages: m.messages[:0], proposals: m.proposals[:0], reads: m.reads[:0],
		durable: m.durable[:0], applied: m.applied[:0], orders: m.orders[:0],
	}
}

// inbox collects a worker's mail, which each turn swaps for an empty one. After close it accepts nothing, so every request is
// either answered by the shutdown or refused at once.
type inbox struct {
	wake chan struct{} // capacity 1
	// maxBytes bounds the messages waiting; more of them are dropped, which raft survives.
	maxBytes int
	callers  syncutil.Coalescer

	mu struct {
		sync.Mutex
		closed bool
		in     mail
		held   bool         // the last swap left the proposals here, because the disk is behind
		alone  wire.GroupID // of the last request that mayLeadBurst found alone
	}
}

func newInbox(maxBytes int) *inbox {
	return &inbox{wake: make(chan struct{}, 1), maxBytes: maxBytes}
}

// put lets f add to the mail and wakes the owner; false after close.
func (b *inbox) put(f func(in *mail)) bool {
	defer syncutil.Notify(b.wake)
	return b.putQuietly(f)
}

// putQuietly is put for mail that can wait until something else wakes the owner.
func (b *inbox) putQuietly(f func(in *mail)) bool {
	b.mu.Lock()
	open := !b.mu.closed
	if open {
		f(&b.mu.in)
	}
	b.mu.Unlock()
	return open
}

// propose takes p in; false after close. While proposals are held it does not wake the worker: the log writer will.
func (b *inbox) propose(p *proposal) bool {
	b.mu.Lock()
	open, held := !b.mu.closed, b.mu.held
	if open {
		b.mu.in.proposals = append(b.mu.in.proposals, p)
	}
	b.mu.Unlock()
	if !held {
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

// mayLeadBurst reports whether one request waits, of another group than the last that came alone. A client that repeats its
// requests to one group is thus never taken for the first of many.
func (b *inbox) mayLeadBurst() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	in, last := &b.mu.in, b.mu.alone
	switch {
	case len(in.proposals)+len(in.reads) != 1:
	case len(in.proposals) == 1:
		b.mu.alone = in.proposals[0].g.id
	default:
		b.mu.alone = in.reads[0].g.id
	}
	return b.mu.alone != last
}

// read takes r in; false after close.
func (b *inbox) read(r *read) bool {
	return b.put(func(in *mail) { in.reads = append(in.reads, r) })
}

// order takes o in; false after close.
func (b *inbox) order(o order) bool {
	return b.put(func(in *mail) { in.orders = append(in.orders, o) })
}

// deliver queues letters and returns how many it dropped because the inbox is full. Control messages such as votes and heartbeats
// may use twice the limit, so that appends cannot starve them.
func (b *inbox) deliver(letters []letter) (dropped int) {
	b.put(func(in *mail) {
		for i := range letters {
			limit := b.maxBytes
			if letters[i].m.Type.Lane() == wire.LaneControl {
				limit *= 2
			}
			size := letters[i].m.Size()
			if in.bytes+size > limit {
				dropped++
				continue
			}
			in.bytes += size
			in.messages = append(in.messages, letters[i])
		}
	})
	return dropped
}

// tick records a tick. Ticks missed during a slow turn count as one, so that an overloaded node does not take its peers for
// silent.
func (b *inbox) tick() { b.put(func(in *mail) { in.ticks = 1 }) }

// persisted tells the worker that so many of its log batches are durable, and which updates were in them.
func (b *inbox) persisted(marks []durableMark, turns int) {
	b.put(func(in *mail) {
		in.durable = append(in.durable, marks...)
		in.batches += turns
	})
}

// applied tells how far a machine got.
func (b *inbox) applied(mark appliedMark) {
	b.put(func(in *mail) { in.applied = append(in.applied, mark) })
}

// appliedQuietly is applied, but leaves the mark for the worker's next turn. That comes within a tick, because a group is ticked until
// its worker knows that all is applied.
func (b *inbox) appliedQuietly(mark appliedMark) {
	b.putQuietly(func(in *mail) { in.applied = append(in.applied, mark) })
}

// swap hands the collected mail to the worker in exchange for empty, which is filled next. awaited is how many of the worker's
// log batches must be durable before it takes more proposals. If the mail reports fewer, the proposals stay in the inbox.
func (b *inbox) swap(empty *mail, awaited int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.in, *empty = *empty, b.mu.in
	if b.mu.held = empty.batches < awaited; b.mu.held {
		b.mu.in.proposals, empty.proposals = empty.proposals, b.mu.in.proposals
	}
}

// freeBuffers frees the spare capacity of the lists that grow with the number of groups.
func (b *inbox) freeBuffers() {
	b.mu.Lock()
	defer b.mu.Unlock()
	in := &b.mu.in
	in.messages = append([]letter(nil), in.messages...)
	in.durable = append([]durableMark(nil), in.durable...)
	in.applied = append([]appliedMark(nil), in.applied...)
}

// close refuses everything from now on and returns what had come in.
func (b *inbox) close() mail {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.closed = true
	left := b.mu.in
	b.mu.in = mail{}
	return left
}
