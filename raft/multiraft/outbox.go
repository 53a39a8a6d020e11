package multiraft

import (
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// outbox collects the outgoing Raft messages of one worker, so that they are sent in batches.
//
// During a turn the worker adds the messages of all its groups. It then calls flush, which makes
// one Transport.Send for each peer and lane. A peer has two lanes: one for small control messages,
// and one for appends.
//
// Some messages linger: flush leaves them in the outbox for a moment, in case a later message makes
// them unnecessary (see lingerTime). Only its worker uses an outbox.
type outbox struct {
	peers   map[wire.NodeID]*peerBuffer
	touched []*peerBuffer // the peers with messages, in the order of their first one
	clock   lingerClock
}

// peerBuffer holds the messages for one peer. It is never freed, which costs little because a
// cluster has at most 64 nodes.
type peerBuffer struct {
	id    wire.NodeID
	lanes [wire.LaneAppend + 1][]wire.Message
	// busy says that the buffer is in outbox.touched.
	busy bool
	// sendFailed says that a send to the peer has failed in the flush that is in progress.
	sendFailed bool
	lingering  lingering
}

// add queues m until flush.
func (o *outbox) add(m wire.Message) { o.put(&m, false) }

// put queues m, or lets it linger. redundant says that m is a heartbeat whose answer is probably
// not needed: a leader confirms linearizable reads with a round of heartbeats, and the faster
// followers already make a majority. Only redundant heartbeats and empty appends may linger.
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

// flush sends the control messages for all peers, and then the appends. Each unreachable peer adds
// one to the statistic sendFailures, even if both of its lanes have failed.
func (o *outbox) flush(w *worker) {
	o.endLingering(w)
	for _, lane := range [...]wire.Lane{wire.LaneControl, wire.LaneAppend} {
		for _, b := range o.touched {
			o.send(w, b, lane)
		}
	}
	for _, b := range o.touched {
		if b.sendFailed {
			w.e.stats.sendFailures.Add(1)
		}
		b.busy, b.sendFailed = false, false
	}
	o.touched = o.touched[:0]
}

// send sends one lane's messages to one peer. If they cannot be sent, it tells the cores of their
// groups.
func (o *outbox) send(w *worker, b *peerBuffer, lane wire.Lane) {
	e, msgs := w.e, b.lanes[lane]
	if len(msgs) == 0 {
		return
	}
	e.stats.sends.Add(1)
	e.stats.messagesOut.Add(uint64(len(msgs)))
	if err := e.cfg.Transport.Send(b.id, lane, msgs); err != nil {
		b.sendFailed = true
		if lane == wire.LaneAppend && wire.CodeOf(err) == wire.CodeOverloaded {
			w.sendWhatFits(b.id, msgs)
		} else {
			w.reportUnreachable(b.id, msgs)
		}
	}
	clear(msgs) // entries must not stay reachable from here
	b.lanes[lane] = msgs[:0]
}

// sendWhatFits sends appends one by one, after the queue to peer had no room for all of them. So a
// group's small append does not fail with its neighbour's large ones. Each group stops at its first
// append that fails, because the follower would reject the later ones.
func (w *worker) sendWhatFits(peer wire.NodeID, appends []wire.Message) {
	stopped := map[wire.GroupID]bool{}
	for i := range appends {
		m := &appends[i]
		if stopped[m.Group] {
			continue
		}
		// A lone append has been tried already.
		if len(appends) > 1 && w.e.cfg.Transport.Send(peer, wire.LaneAppend, appends[i:i+1]) == nil {
			continue
		}
		stopped[m.Group] = true
		if g := w.e.lookup(m.Group); g != nil {
			w.withActiveCore(g, func(core *raft.Core) { core.Unsent(m) })
		}
	}
}

// reportUnreachable tells the groups of the unsent messages that peer is unreachable. A group is
// told only once for several of its messages in a row.
func (w *worker) reportUnreachable(peer wire.NodeID, unsent []wire.Message) {
	for i := range unsent {
		if i > 0 && unsent[i].Group == unsent[i-1].Group {
			continue
		}
		if g := w.e.lookup(unsent[i].Group); g != nil {
			w.withActiveCore(g, func(core *raft.Core) { core.Unreachable(peer) })
		}
	}
}

// After a commit, a leader sends each follower an empty append with the new commit index. In a busy
// group these are a third of all messages, although the next append carries the commit index too.
// So a busy worker lets empty appends linger in its outbox, and drops one if a later append for the
// same follower comes in time. An append with an offer does not linger, since a client awaits it.
//
// Redundant heartbeats linger in the same way. A round of heartbeats that confirms reads needs
// answers from only a majority, so the heartbeats to the slower followers are redundant.
// raft.Core.Spare identifies them.
//
// This is safe, because to Raft it looks like a network that delays or loses a message.
const (
	// lingerTime is the longest that a message lingers. So a follower may learn of a commit that
	// much later. A read may also take that much longer, if the faster followers fail to answer and
	// the redundant heartbeats are needed after all.
	lingerTime = time.Millisecond
	// promptPerTick is how many empty appends a worker sends without delay in each tick
	// (Config.Heartbeat, 100 ms by default). Further ones in that tick linger.
	promptPerTick = 8
)

// lingering holds the waiting messages for one peer, at most one per group.
type lingering struct {
	msgs []wire.Message       // a message that was taken out leaves a zero element
	at   map[wire.GroupID]int // the position of each group's message in msgs
}

// lingerClock measures how busy a worker is, decides which messages linger, and times their wait.
// Until start is called, no message lingers. An engine that runs without goroutines never
// calls start.
type lingerClock struct {
	timer *time.Timer // makes the worker set due when lingerTime has passed
	// armed says that the timer runs. due says that it has fired, so the next flush sends what
	// lingers.
	armed, due          bool
	tick                int64 // Engine.ticks when the two counts were last reset
	seen                int   // empty appends in this tick
	redundantHeartbeats int   // redundant heartbeats in this tick
	// busyWithReads makes redundant heartbeats linger. It is set if, in the last tick, they came
	// more often than once per lingerTime. With the default tick of 100 ms, that takes more than
	// 100 of them.
	busyWithReads bool
}

// start turns lingering on for w's outbox. The timer fires in another goroutine, so it passes the
// change of armed and due to the worker as a task.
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
		c.redundantHeartbeats++
		lingers = c.busyWithReads
	case m.Type == wire.MsgAppend && len(m.Entries) == 0 && m.Offer() == 0:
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

// releaseLingering is called before a new message, next, is queued. If a message of the same group
// lingers for this peer, releaseLingering takes it out. That message is dropped if next supersedes
// it. Otherwise it is queued before next, because a read or a leadership transfer may need the
// commit index that it carries.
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

// supersedes reports whether the message next makes the earlier message m unnecessary. A later
// heartbeat of the same term does, because its answer confirms the earlier rounds of reads too.
func supersedes(next, m *wire.Message) bool {
	if next.IsCommitNotice() && !m.IsCommitNotice() {
		// A commit notice is an empty append that gets no answer. It cannot replace m, which asks
		// for one.
		return false
	}
	if next.Type != m.Type || next.Term != m.Term {
		return false
	}
	if m.Type == wire.MsgHeartbeat {
		return true
	}
	// Two appends must begin at the same place in the log (Index). They must also be meant for the
	// same replica: an append's Context counts how often the leader has removed the follower's node
	// from the group.
	return next.Index == m.Index && next.Context == m.Context
}

// endLingering queues all lingering messages if their time is up or the engine is closing. If the
// node's log has failed permanently (w.halted), it drops them instead. At each new tick, it also
// resets the counts of the lingerClock.
func (o *outbox) endLingering(w *worker) {
	c := &o.clock
	if now := w.e.ticks.Load(); now != c.tick {
		c.busyWithReads = c.redundantHeartbeats > int(w.e.cfg.Heartbeat/lingerTime)
		c.tick = now
		c.seen, c.redundantHeartbeats = 0, 0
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
