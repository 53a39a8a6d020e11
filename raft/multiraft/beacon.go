package multiraft

import (
	"cmp"
	"slices"
	"sync"

	"flotilla/raft/wire"
)

// beacons watches other nodes on behalf of the sleeping groups. An idle group sleeps: it sends no
// heartbeats and has no election timeout. Instead, each node sends each peer one small message per
// tick, the beacon, which stands for all groups. sleep.go describes the whole mechanism. A beacon
// has these fields:
//
//   - Boot is the boot id, a number that identifies the sender's process. When it changes, the
//     receiver knows that the sender has restarted.
//   - Hears is the receiver's own boot id if the receiver's beacons arrive at the sender, and
//     otherwise 0. A peer counts as alive only while beacons pass in both directions, and as lost
//     when they stop.
//   - Wake, if it is not 0, is a wake-up: it asks the receiver to wake its replica of that group.
//   - Alarms counts the wake-ups so far, so that the receiver notices a lost one.
//
// beacons notifies the workers when a peer is lost, is back, or sends a wake-up. Each worker then
// acts for those of its groups that rely on that peer. A group relies on its leader's node or, if
// it is led here, on the nodes of all other members. Groups that are awake also act when a peer is
// lost, so they need not wait for the random part of their election timeouts.
//
// For example, node 2 has seen Alarms 4 from node 1. A beacon with Alarms 5 and Wake 7 then wakes
// only group 7. A beacon with Alarms 6 shows that a wake-up was lost, so node 2 wakes every group
// that relies on node 1.
//
// beacons changes a peer's state before it notifies the workers. So a replica that is about to
// sleep either sees the new state, or is asleep when its worker gets the notification.
//
// beacons is safe for concurrent use.
type beacons struct {
	e      *Engine
	bootID uint64         // names this process in its beacons, so that peers notice a restart
	out    []wire.Message // a buffer that tick reuses

	mu    sync.Mutex
	peers []*peer // sorted by id
}

// peer is what this node knows about another node from the exchange of beacons.
type peer struct {
	id wire.NodeID

	// What this node sends.
	//
	// sharedGroups counts the replicas here that have the peer as a member. The peer gets beacons
	// while there are any.
	sharedGroups int
	// wakeUpsOut counts the wake-ups for the peer since this process started, even unsent ones.
	wakeUpsOut uint64
	unsent     []wire.GroupID // the groups for which the next tick sends a wake-up

	// What this node has received.
	bootID uint64 // the Boot of the peer's last beacon
	// wakeUpsIn is the highest count of wake-ups (Alarms) that this node has seen from the process
	// bootID, and has acted on. A jump in the count shows that a wake-up was lost.
	wakeUpsIn   uint64
	silentTicks int  // ticks since the last beacon
	alive       bool // beacons pass in both directions
	// disconnected is set while the transport's last report was that the connection has ended.
	disconnected bool
}

// peer returns the record of node id, and makes one if necessary. The caller holds the lock.
func (b *beacons) peer(id wire.NodeID) *peer {
	at, found := slices.BinarySearchFunc(b.peers, id, func(p *peer, id wire.NodeID) int {
		return cmp.Compare(p.id, id)
	})
	if !found {
		b.peers = slices.Insert(b.peers, at, &peer{id: id})
	}
	return b.peers[at]
}

// peerState returns a copy of the record of node id.
func (b *beacons) peerState(id wire.NodeID) peer {
	b.mu.Lock()
	defer b.mu.Unlock()
	return *b.peer(id)
}

// setMembers records that g now has these members, and updates sharedGroups of the former and the
// new ones. g.sleep.members keeps the list, without this node, for the next call. A group that
// never sleeps needs no beacons and is not counted. Only g's worker calls setMembers.
func (b *beacons) setMembers(g *group, members []wire.NodeID) {
	if !g.maySleep() {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, n := range g.sleep.members {
		b.peer(n).sharedGroups--
	}
	g.sleep.members = slices.DeleteFunc(slices.Clone(members), func(n wire.NodeID) bool {
		return n == b.e.cfg.Self
	})
	for _, n := range g.sleep.members {
		b.peer(n).sharedGroups++
	}
}

// wakeMembers queues a wake-up for each of g's other members. The next beacons carry the wake-ups,
// and so wake g on those nodes. Only g's worker calls wakeMembers.
func (b *beacons) wakeMembers(g *group) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, n := range g.sleep.members {
		p := b.peer(n)
		p.wakeUpsOut++
		p.unsent = append(p.unsent, g.id)
	}
}

// tick marks the peers as lost that have been silent for an election timeout, and sends the
// beacons, one frame per peer.
func (b *beacons) tick() {
	b.mu.Lock()
	out := b.out[:0]
	for _, p := range b.peers {
		p.silentTicks++
		if p.silentTicks > b.e.cfg.electionTicks() {
			b.setAlive(p, false)
		} else if p.alive && p.silentTicks > freshBeaconTicks {
			// A beacon is overdue, since without a loss one arrives every freshBeaconTicks ticks at
			// the latest. The peer may be gone, and elections may follow. expectElection shifts
			// this node's ticks by a random amount, so that the nodes do not campaign at the
			// same moment.
			b.e.expectElection()
		}
		out = b.appendBeacons(out, p)
	}

	b.mu.Unlock()
	b.out = out
	// A node that hangs or has halted sends no beacons, so that its peers treat it as lost.
	if !b.e.isResponsive() {
		return
	}

	b.send(out)
}

// send sends one frame to each peer. The beacons for one peer must be adjacent in out.
func (b *beacons) send(out []wire.Message) {
	for len(out) > 0 {
		n := 1
		for n < len(out) && out[n].To == out[0].To {
			n++
		}
		b.e.stats.beacons.Add(1)
		// A failed send needs no retry: the count in the next beacon reveals lost wake-ups.
		_ = b.e.cfg.Transport.Send(out[0].To, wire.LaneControl, out[:n])
		out = out[n:]
	}
}

// appendBeacons appends one beacon for each of p's unsent wake-ups. If there are none, it appends
// one beacon without a wake-up, provided that p shares a group with this node or is sending beacons
// itself. The second case is needed because a new or lagging replica here may not know yet that p
// is a member of its group.
func (b *beacons) appendBeacons(out []wire.Message, p *peer) []wire.Message {
	// Alarms is the wire's name for the count of wake-ups. It starts at the count before the unsent
	// ones, and each of those raises it by one below.
	beacon := wire.Beacon{Boot: b.bootID, Alarms: p.wakeUpsOut - uint64(len(p.unsent))}
	// Echo the peer's boot id, to tell the peer that its beacons arrive here.
	if p.silentTicks <= b.e.cfg.electionTicks() {
		beacon.Hears = p.bootID
	}
	if len(p.unsent) == 0 && (p.sharedGroups > 0 || beacon.Hears != 0) {
		return append(out, beacon.Message(b.e.cfg.Self, p.id))
	}
	for _, id := range p.unsent {
		beacon.Wake = id
		beacon.Alarms++
		out = append(out, beacon.Message(b.e.cfg.Self, p.id))
	}
	p.unsent = nil
	return out
}

// isResponsive reports whether the replicas here would react if they were woken. That requires that
// the log has not halted (failed permanently), and that each worker has handled a tick within the
// last deadElections election timeouts. A peer that receives a beacon assumes that the sender is
// responsive.
func (e *Engine) isResponsive() bool {
	hangs := func(w *worker) bool {
		return e.sinceTick(w.lastTick.Load()) > deadElections*e.cfg.ElectionTimeout
	}
	return !e.halted.Load() && !slices.ContainsFunc(e.workers, hangs)
}

// handleBeacon records a peer's beacon, and wakes the groups that the beacon asks for. The peer
// counts as alive only if the beacon shows that it hears this process too.
func (b *beacons) handleBeacon(from wire.NodeID, beacon wire.Beacon) {
	b.mu.Lock()
	defer b.mu.Unlock()

	p := b.peer(from)
	switch {
	case beacon.Boot != p.bootID:
		// The peer has restarted. Treat its former process as lost, because the new one leads
		// nothing.
		b.setAlive(p, false)
		p.bootID, p.wakeUpsIn = beacon.Boot, 0
	case beacon.Alarms == p.wakeUpsIn+1 && beacon.Wake != 0:
		// This is the next wake-up in sequence, so only the group that it names must wake.
		if g := b.e.lookup(beacon.Wake); g != nil {
			g.w.inbox.enqueueTask(func(w *worker) { w.wakeIfReliesOn(g, from) })
		}
	case beacon.Alarms > p.wakeUpsIn:
		// The count has jumped, so wake-ups were lost. They may have named any group.
		b.forAllGroups((*worker).wakeIfReliesOn, from)
	}

	p.wakeUpsIn = max(p.wakeUpsIn, beacon.Alarms)
	p.silentTicks = 0
	b.setAlive(p, beacon.Hears == b.bootID)
}

// handlePeerEvent handles the transport's report that a peer has connected (up) or disconnected.
func (b *beacons) handlePeerEvent(id wire.NodeID, up bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.peer(id).disconnected = !up
}

// mayReachMajority reports whether most of the voters are this node, or are not known to be
// disconnected from it.
func (b *beacons) mayReachMajority(voters []wire.NodeID) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	reachable := 0
	for _, id := range voters {
		if id == b.e.cfg.Self || !b.peer(id).disconnected {
			reachable++
		}
	}
	return reachable > len(voters)/2
}

// setAlive sets p.alive, and notifies the workers if the value has changed. The caller holds the
// lock, which keeps these notifications in order.
func (b *beacons) setAlive(p *peer, alive bool) {
	if p.alive == alive {
		return
	}
	p.alive = alive
	if !alive {
		b.e.expectElection()
		b.forAllGroups((*worker).peerLost, p.id)
	}
	if alive {
		b.forAllGroups((*worker).wakeIfReliesOn, p.id)
	}
}

// forAllGroups has each worker call do for each of its groups, with id as the last argument.
func (b *beacons) forAllGroups(do func(*worker, *group, wire.NodeID), id wire.NodeID) {
	for _, w := range b.e.workers {
		w.inbox.enqueueTask(func(w *worker) {
			for _, g := range w.groups {
				do(w, g, id)
			}
		})
	}
}
