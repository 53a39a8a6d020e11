package multiraft

import (
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// outbox collects the messages of all groups during one turn of a worker, so that the turn makes
// one Send for each peer and lane. A peer has two lanes: one for small control messages, and one
// for appends. Some messages linger: they stay behind for a moment, in case a later one makes them
// unnecessary (see lingerTime). Only its worker uses an outbox.
type outbox struct {
	peers   map[wire.NodeID]*peerBuffer
	touched []*peerBuffer // the peers with messages, in the order of their first one
	clock   lingerClock
}

// peerBuffer holds what goes to one peer. It is kept once made, which is cheap because a cluster
// has at most 64 nodes.
type peerBuffer struct {
	id    wire.NodeID
	lanes [wire.LaneAppend + 1][]wire.Message
	// busy says that the buffer is in outbox.touched. During a flush it has a second use: a failed
	// send clears it, so that flush can count the peers that were unreachable.
	busy      bool
	lingering lingering
}

// add queues m until flush.
func (o *outbox) add(m wire.Message) { o.put(&m, false) }

// put queues m. A leader confirms linearizable reads with a round of heartbeats, and redundant says
// that m is such a heartbeat, which the round can do without. A redundant heartbeat, or an empty
// append, may wait beyond the next flush: see lingerTime.
func (o *outbox) put(m *wire.Message, redundant bool) {
	b := o.peers[m.To]
	if b == nil {
		b = &peerBuffer{id: m.To}
		o.peers[m.To] = b
	}
	o.releaseLingering(b, m)
	if o.clock.shouldLinger(m, redundant) {
		b.lingering.add(m)
	} else {
		o.queue(b, m)
	}
}

func (o *outbox) queue(b *peerBuffer, m *wire.Message) {
	if !b.busy {
		b.busy = true
		o.touched = append(o.touched, b)
	}
	lane := m.Type.Lane()
	b.lanes[lane] = append(b.lanes[lane], *m)
}

// flush sends the control messages for all peers, then the appends. An unreachable peer counts as
// one failure.
func (o *outbox) flush(w *worker) {
	o.endLingering(w)
	for _, lane := range [...]wire.Lane{wire.LaneControl, wire.LaneAppend} {
		for _, b := range o.touched {
			o.send(w, b, lane)
		}
	}
	for _, b := range o.touched {
		if !b.busy {
			w.e.stats.sendFailures.Add(1)
		}
		b.busy = false
	}
	o.touched = o.touched[:0]
}

// send sends one lane's messages to one peer. If they cannot be sent, it tells the cores of their
// groups that the peer is unreachable.
func (o *outbox) send(w *worker, b *peerBuffer, lane wire.Lane) {
	e, msgs := w.e, b.lanes[lane]
	if len(msgs) == 0 {
		return
	}
	e.stats.sends.Add(1)
	e.stats.messagesOut.Add(uint64(len(msgs)))
	if err := e.cfg.Transport.Send(b.id, lane, msgs); err != nil {
		b.busy = false
		for i := range msgs {
			// Tell a group only once for several of its messages in a row.
			if g := e.lookup(msgs[i].Group); g != nil && (i == 0 || msgs[i].Group != msgs[i-1].Group) {
				w.withActiveCore(g, func(core *raft.Core) { core.Unreachable(b.id) })
			}
		}
	}
	clear(msgs) // entries must not stay reachable from here
	b.lanes[lane] = msgs[:0]
}

// After a commit, a leader sends each follower an empty append with the new commit index. In a busy
// group these are a third of all messages, although the next append says the same. So a busy worker
// lets empty appends linger in its outbox, and drops one if a later append for that follower comes
// in time.
//
// The same goes for redundant heartbeats. A round of heartbeats that confirms reads needs only a
// majority, so those to the slower followers are redundant (raft.Core.Spare).
//
// To the cores, all this looks like a network that delays or loses a message.
const (
	// lingerTime is the longest that a message lingers. So a follower may learn of a commit that
	// much later. A read may also wait that much longer, if the quicker followers fail to answer.
	lingerTime = time.Millisecond
	// promptPerTick is how many empty appends a worker sends in a tick before it counts as busy.
	promptPerTick = 8
)

// lingering holds the waiting messages for one peer, at most one per group.
type lingering struct {
	msgs []wire.Message       // a message that was taken out leaves a zero element
	at   map[wire.GroupID]int // the position of each group's message in msgs
}

// lingerClock decides when messages linger. With the zero value none does, as in an engine without
// goroutines.
type lingerClock struct {
	timer *time.Timer // sets due
	// armed says that the timer runs. due says that it has fired, so the next flush sends what
	// lingers.
	armed, due     bool
	tick           int64 // Engine.ticks when the two counts were last reset
	seen           int   // empty appends in this tick
	redundantCount int   // redundant heartbeats in this tick
	// reading says that the worker is busy with reads: in the last tick, there was more than one
	// redundant heartbeat per lingerTime.
	reading bool
}

// start allows lingering in w's outbox.
func (c *lingerClock) start(w *worker) {
	expire := func(*worker) { c.armed, c.due = false, true }
	c.armed = true
	c.timer = time.AfterFunc(lingerTime, func() { w.inbox.enqueueTask(expire) })
}

// shouldLinger reports whether m is to linger, and if so arms the timer. Group 0 is exempt, because
// every node acts on its own copy of the catalog, which should not lag.
func (c *lingerClock) shouldLinger(m *wire.Message, redundant bool) bool {
	lingers := false
	switch {
	case c.timer == nil || m.Group == wire.MetadataGroup:
		// Lingering is off, or the group is exempt.
	case redundant:
		c.redundantCount++
		lingers = c.reading
	case m.Type == wire.MsgAppend && len(m.Entries) == 0:
		c.seen++
		lingers = c.seen > promptPerTick
	}
	if lingers && !c.armed {
		c.armed = true
		c.timer.Reset(lingerTime)
	}
	return lingers
}

func (l *lingering) add(m *wire.Message) {
	if l.at == nil {
		l.at = map[wire.GroupID]int{}
	}
	l.at[m.Group] = len(l.msgs)
	l.msgs = append(l.msgs, *m)
}

// releaseLingering is called before the message next is queued. If a message of the same group
// lingers for this peer, it ends that wait. The lingering message is dropped if next supersedes it.
// Otherwise it is queued before next, because a read or a hand-over may need the commit index that
// it carries.
func (o *outbox) releaseLingering(b *peerBuffer, next *wire.Message) {
	at, lingers := b.lingering.at[next.Group]
	if !lingers {
		return
	}
	m := &b.lingering.msgs[at]
	if !supersedes(next, m) {
		o.queue(b, m)
	}
	*m = wire.Message{}
	delete(b.lingering.at, next.Group)
}

// supersedes reports whether next says all that m says. The answer to a later heartbeat confirms
// the earlier read rounds too.
func supersedes(next, m *wire.Message) bool {
	if next.IsCommitNotice() && !m.IsCommitNotice() {
		// A commit notice is an empty append that gets no answer. It cannot replace m, which asks
		// for one.
		return false
	}
	// An append supersedes m only if it continues from the same index, with the same context.
	return next.Type == m.Type &&
		next.Term == m.Term &&
		(m.Type == wire.MsgHeartbeat || next.Index == m.Index && next.Context == m.Context)
}

// endLingering queues all lingering messages if their time is up or the engine is closing. A halted
// worker drops them instead. At each new tick, it also restarts the counts of the lingerClock.
func (o *outbox) endLingering(w *worker) {
	c := &o.clock
	if now := w.e.ticks.Load(); now != c.tick {
		c.reading = c.redundantCount > int(w.e.cfg.Heartbeat/lingerTime)
		c.tick = now
		c.seen, c.redundantCount = 0, 0
	}
	if !c.due && !w.e.closing.Load() {
		return
	}

	c.due = false
	for _, b := range o.peers {
		l := &b.lingering
		for i := range l.msgs {
			// An element without a receiver is the gap that releaseLingering has left.
			if l.msgs[i].To != wire.NoNode && !w.halted {
				o.queue(b, &l.msgs[i])
			}
		}
		l.msgs = l.msgs[:0]
		clear(l.at)
	}
}
