package multiraft

import (
	"maps"
	"slices"
	"sync"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// HandleMessages queues one frame of messages from a peer and does not block. It keeps the log
// entries in the messages, but not the slice msgs.
//
// Each message goes to the worker of its group. A message for a group that has no working replica
// here is answered with a refusal (MsgGroupRefused). All refusals go out in one Send.
func (e *Engine) HandleMessages(from wire.NodeID, msgs []wire.Message) {
	buf := e.newRoutingBuffer()
	beacons := 0
	for i := range msgs {
		m := &msgs[i]
		if m.From != from || m.To != e.cfg.Self {
			e.stats.foreign.Add(1) // spoofed or misrouted
			continue
		}
		// A beacon belongs to no group. It tells the sleeping groups that the peer is alive.
		if beacon, ok := m.Beacon(); ok {
			e.beacons.handleBeacon(from, beacon)
			beacons++
			continue
		}

		g := e.lookup(m.Group)
		if g == nil {
			// The replica may be about to be created here. Keep the message for it, if it belongs
			// to the group's first election.
			g = e.keepEarly(*m)
		}

		switch {
		case g == nil:
			buf.refuse(m, wire.RefuseUnknownGroup)
		case g.fault.Load() != nil:
			// The replica is out of service. If m is a heartbeat, it only notes that its group has
			// a leader.
			g.observeHeartbeat(m)
			buf.refuse(m, g.refuseCode())
		default:
			n := g.w.number
			buf.inbound[n] = append(buf.inbound[n], inboundMessage{g: g, m: *m})
		}
	}

	e.stats.messagesIn.Add(uint64(len(msgs) - beacons))
	for n, inbound := range buf.inbound {
		if len(inbound) > 0 {
			// deliver queues the messages for the worker, and returns how many did not fit.
			e.stats.dropped.Add(uint64(e.workers[n].inbox.deliver(inbound)))
		}
	}
	if len(buf.refusals) > 0 {
		e.stats.refusedHere.Add(uint64(len(buf.refusals)))
		// A node whose log has failed permanently sends nothing.
		if !e.halted.Load() {
			// A failed send does no harm: the peer's next message is refused again.
			_ = e.cfg.Transport.Send(from, wire.LaneControl, buf.refusals)
		}
	}
	e.recycleRoutingBuffer(buf)
}

// routingBuffer is the reusable memory in which one call of HandleMessages sorts the messages of a
// frame by worker.
type routingBuffer struct {
	inbound  [][]inboundMessage
	refusals []wire.Message
}

func (b *routingBuffer) refuse(m *wire.Message, why wire.RefuseCode) {
	if m.Type != wire.MsgGroupRefused {
		b.refusals = append(b.refusals, refusal(m, why))
	}
}

func (e *Engine) newRoutingBuffer() *routingBuffer {
	if s, ok := e.routingBuffers.Get().(*routingBuffer); ok {
		return s
	}
	return &routingBuffer{inbound: make([][]inboundMessage, len(e.workers))}
}

func (e *Engine) recycleRoutingBuffer(buf *routingBuffer) {
	for n := range buf.inbound {
		clear(buf.inbound[n])
		buf.inbound[n] = buf.inbound[n][:0]
	}
	buf.refusals = buf.refusals[:0]
	e.routingBuffers.Put(buf)
}

// refusal returns the answer to m that says why its group is not served here. m must not be a
// refusal itself, or two nodes would refuse each other's refusals forever.
func refusal(m *wire.Message, why wire.RefuseCode) wire.Message {
	return wire.Message{
		Type:    wire.MsgGroupRefused,
		Group:   m.Group,
		From:    m.To,
		To:      m.From,
		Term:    m.Term,
		Context: uint64(why),
	}
}

// refusedBy handles the refusal m, with which a peer says that it does not serve g. The peer's
// other groups are not affected.
func (w *worker) refusedBy(g *group, m *wire.Message) {
	w.e.stats.refusedByPeers.Add(1)
	if g.campaignTicks > 0 {
		// campaignTicks is positive while a new group holds its first election. The peer is then
		// about to create its replica, so ignore the refusal.
		return
	}

	// A sleeping group that counts on this peer must wake, to find out whether it still has a
	// leader and a majority.
	w.wakeIfReliesOn(g, m.From)
	// Tell the core that the peer is unreachable, which makes a leader hold back its appends. The
	// exception is a new group in term 1 that has committed nothing. There the refusal may be the
	// late answer to the first vote request. The leader must still send its first append, which the
	// peer keeps until its replica exists (earlyMessages).
	if m.Term != 1 || g.commit.Load() > 0 {
		g.core.Unreachable(m.From)
	}

	// g.refused has the last reason of each refusing peer. Its size is limited to the most members
	// that a group can have.
	why := wire.RefuseCode(m.Context)
	if g.refused[m.From] == why || len(g.refused) >= wire.MaxMembers {
		return // report it once, not for every refused heartbeat
	}
	if g.refused == nil {
		g.refused = map[wire.NodeID]wire.RefuseCode{}
	}
	g.refused[m.From] = why
	g.publishRefusing()
	w.e.emit(GroupRefused{Group: g.id, Peer: m.From, Reason: why})
}

// publishRefusing copies the peers in g.refused to where other goroutines can read them for the
// group's status.
func (g *group) publishRefusing() {
	peers := g.unhealthyPeers()
	peers.refusing = slices.Sorted(maps.Keys(g.refused))
	if len(peers.refusing) == 0 {
		g.refused = nil // free the map, since even an empty one keeps its memory
	}
	g.publishUnhealthy(peers)
}

// isVoteFromNonMember reports whether this node leads g and m is a vote request from a non-member.
// Such a node is told that it was removed.
func (w *worker) isVoteFromNonMember(g *group, m *wire.Message) bool {
	if m.Type != wire.MsgPreVote && m.Type != wire.MsgVote {
		return false
	}
	v := g.view.Load()
	return v.role == raft.Leader && !v.members.Contains(m.From)
}

// HandlePeer tells the engine of a change in the connection to a peer. The peer has connected, or
// was lost, which leaves open whether it runs, or said goodbye before it stopped, or is known to
// have died. In the last two cases, the groups that it led hold elections without waiting for their
// timeouts.
func (e *Engine) HandlePeer(id wire.NodeID, event wire.PeerEvent) {
	e.beacons.handlePeerEvent(id, event == wire.PeerUp)
	if event == wire.PeerUp {
		return // nothing to do, since the next heartbeat will reach the peer
	}
	// Elections may follow. Shift this node's ticks by a random amount, so that they do not
	// coincide with those of the other nodes.
	e.expectElection()
	for _, w := range e.workers {
		w.inbox.enqueueTask(func(w *worker) { w.peerLeft(id, event) })
	}
}

// peerLeft tells the cores of this worker that a peer was lost or said goodbye. A peer's death is
// only noted here, for handleDeaths.
func (w *worker) peerLeft(id wire.NodeID, event wire.PeerEvent) {
	if w.halted {
		return
	}
	if event == wire.PeerDied {
		w.died = append(w.died, id)
		return
	}

	for _, g := range w.groups {
		v := g.view.Load()
		if g.core == nil || !v.members.Contains(id) {
			continue
		}
		switch {
		case event == wire.PeerGoodbye && v.leader == id:
			w.withActiveCore(g, func(core *raft.Core) { core.LeaderGone(id) })
		case v.role == raft.Leader && !g.core.Asleep():
			w.withActiveCore(g, func(core *raft.Core) { core.Unreachable(id) })
		}
	}
}

// handleDeaths notifies the cores of the peers that have died. It runs after the worker has handled
// this turn's messages. In the other order, the last messages of a dead leader would make its
// followers follow it again.
//
// It notifies the groups whose leader has died, according to their published view. It also notifies
// every group that was active in this turn, because such a group may have just learned of that
// leader, and its view does not show that yet.
func (w *worker) handleDeaths() {
	for _, id := range w.died {
		for _, g := range w.groups {
			if g.core != nil && (g.active || g.view.Load().leader == id) {
				w.withActiveCore(g, func(core *raft.Core) { core.LeaderDied(id) })
			}
		}
	}
	w.died = nil
}

// earlyMessages keeps messages of a group's first election that arrive before this node has made
// its replica. It keeps the latest one for each group. Nodes make the replicas of a new group
// within milliseconds of each other, but the sender would repeat a lost message only at a tick. So
// keeping the message makes the group start sooner. To Raft this is only a delay in the network.
type earlyMessages struct {
	mu   sync.Mutex
	kept map[wire.GroupID]earlyMessage
}

type earlyMessage struct {
	m    wire.Message
	tick int64
}

// keepEarly keeps m, whose group was not found, if it is a request for a vote or an append at the
// very start of the group: in term 1 and at index 0. It returns nil, unless the group has been
// added meanwhile. In that case it returns the group, and keeps nothing.
func (e *Engine) keepEarly(m wire.Message) *group {
	voteOrAppend := m.Type == wire.MsgPreVote || m.Type == wire.MsgVote || m.Type == wire.MsgAppend
	if m.Term != 1 || m.Index != 0 || !voteOrAppend {
		return nil
	}
	// Keep only the empty entry that begins the term, because an entry with data would keep its
	// whole frame in memory.
	if len(m.Entries) > 0 {
		if m.Entries[0].Kind != wire.EntryEmpty {
			return nil
		}
		m.Entries = []wire.Entry{{Term: 1, Index: 1, Kind: wire.EntryEmpty}}
	}

	e.early.mu.Lock()
	defer e.early.mu.Unlock()
	if g := e.lookup(m.Group); g != nil {
		return g
	}
	// A full map is simply started afresh. The senders repeat their messages.
	if e.early.kept == nil || len(e.early.kept) >= maxEarlyMessages {
		e.early.kept = map[wire.GroupID]earlyMessage{}
	}
	e.early.kept[m.Group] = earlyMessage{m: m, tick: e.ticks.Load()}
	return nil
}

// deliverEarly hands the new replica g its kept message. It drops a message that is older than
// campaignInterval ticks, because the sender has had the time to repeat it.
func (e *Engine) deliverEarly(g *group) {
	e.early.mu.Lock()
	early, found := e.early.kept[g.id]
	delete(e.early.kept, g.id)
	if len(e.early.kept) == 0 {
		e.early.kept = nil // free the map, since even an empty one keeps its memory
	}
	e.early.mu.Unlock()
	if found && e.ticks.Load()-early.tick <= campaignInterval && g.fault.Load() == nil {
		dropped := g.w.inbox.deliver([]inboundMessage{{g: g, m: early.m}})
		e.stats.dropped.Add(uint64(dropped))
	}
}
