package multiraft

import (
	"flotilla/raft"
	"flotilla/raft/wire"
)

// HandleMessages queues one frame of messages from a peer and does not block. It keeps their entries, but not the slice msgs.
// Each message for a group that is not served here gets a refusal, all in one Send.
func (e *Engine) HandleMessages(from wire.NodeID, msgs []wire.Message) {
	s, beacons := e.newSorting(), 0
	for i := range msgs {
		m := &msgs[i]
		if m.From != from || m.To != e.cfg.Self {
			e.stats.foreign.Add(1) // spoofed or misrouted
			continue
		}
		if beacon, ok := m.Beacon(); ok {
			e.beacons.hear(from, beacon)
			beacons++
			continue
		}
		g := e.lookup(m.Group)
		if g == nil {
			g = e.keepEarly(*m)
		}
		switch {
		case g == nil:
			s.refuse(m, wire.RefuseUnknownGroup)
		case g.fault.Load() != nil:
			g.overhear(m)
			s.refuse(m, wire.RefuseQuarantined)
		default:
			n := g.w.number
			s.letters[n] = append(s.letters[n], letter{g: g, m: *m})
		}
	}
	e.stats.messagesIn.Add(uint64(len(msgs) - beacons))
	for n, letters := range s.letters {
		if len(letters) > 0 {
			e.stats.dropped.Add(uint64(e.workers[n].inbox.deliver(letters)))
		}
	}
	if len(s.refusals) > 0 {
		e.stats.refusedHere.Add(uint64(len(s.refusals)))
		if !e.fenced.Load() {
			_ = e.cfg.Transport.Send(from, wire.LaneControl, s.refusals) // it will ask again
		}
	}
	e.putBack(s)
}

// sorting is the scratch of one HandleMessages call: letters by worker.
type sorting struct {
	letters  [][]letter
	refusals []wire.Message
}

func (s *sorting) refuse(m *wire.Message, why wire.RefuseCode) {
	if m.Type != wire.MsgGroupRefused {
		s.refusals = append(s.refusals, refusal(m, why))
	}
}

func (e *Engine) newSorting() *sorting {
	if s, ok := e.sortings.Get().(*sorting); ok {
		return s
	}
	return &sorting{letters: make([][]letter, len(e.workers))}
}

func (e *Engine) putBack(s *sorting) {
	for n := range s.letters {
		clear(s.letters[n])
		s.letters[n] = s.letters[n][:0]
	}
	s.refusals = s.refusals[:0]
	e.sortings.Put(s)
}

// HandlePeer tells the engine that a peer connected, was lost or said goodbye. After a goodbye, the groups that the peer led hold
// elections without waiting for their timeouts.
func (e *Engine) HandlePeer(id wire.NodeID, event wire.PeerEvent) {
	e.beacons.connected(id, event == wire.PeerUp)
	if event == wire.PeerUp {
		return // the next heartbeat finds out by itself
	}
	for _, w := range e.workers {
		w.inbox.order(func(w *worker) { w.peerLeft(id, event) })
	}
}

func (w *worker) peerLeft(id wire.NodeID, event wire.PeerEvent) {
	if w.fenced {
		return
	}
	for _, g := range w.groups {
		v := g.view.Load()
		if g.core == nil || !v.members.Contains(id) {
			continue
		}
		switch {
		case event == wire.PeerGoodbye && v.leader == id:
			w.visit(g, func(core *raft.Core) { core.LeaderGone(id) })
		case v.role == raft.Leader && !g.core.Asleep():
			w.visit(g, func(core *raft.Core) { core.Unreachable(id) })
		}
	}
}
