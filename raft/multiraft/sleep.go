package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// restState is the worker's state for a group's sleep. ADR 0010 lists what wakes a group.
type restState struct {
	ticking   bool          // it is in worker.ticking
	slept     bool          // since its view last changed, so other replicas may sleep in reliance on that view
	commanded bool          // a command was written to the log since storeCommit
	unfit     bool          // as the core was told last; it is ticked until it is fit, so that its leader hears of that
	awakeFor  int           // ticks for which it stays awake after a request
	watched   int           // ticks since it woke or a member came into doubt; a follower must have answered within them
	members   []wire.NodeID // the other members, as the beacons count them
}

// maySleep is false for group 0. Its heartbeats cost little, and readiness and the epoch depend on it.
func (g *group) maySleep() bool { return g.id != wire.MetadataGroup && !g.e.cfg.NoSleep }

// used keeps g awake for the next request.
func (g *group) used() { g.rest.awakeFor = awakeElections * g.e.cfg.electionTicks() }

// startTicking has g ticked until it rests again.
func (w *worker) startTicking(g *group) {
	if !g.rest.ticking {
		g.rest.ticking = true
		w.ticking = append(w.ticking, g)
	}
}

// tickSleep puts an idle leader to sleep. It runs before the core's tick, so that MsgSleep takes the place of a heartbeat.
func (w *worker) tickSleep(g *group) {
	r, v := &g.rest, g.view.Load()
	switch {
	case !g.maySleep():
	case v.role != raft.Leader:
		// If beacons arrive and heartbeats do not, MsgSleep was probably lost. Asking is cheaper than an election.
		if g.core.MissesLeader() {
			if p := w.e.beacons.of(v.leader); p.alive && p.silent <= freshBeaconTicks {
				g.core.Rouse()
			}
		}
	case w.draining || g.ailment() == Stuck || slices.ContainsFunc(v.members.Learners, g.awaitsPromotion):
		g.core.Wake()
	case r.awakeFor == 0 && !w.stalled && g.idle() && g.core.SleepAmong(g.presence):
		r.slept = true
	}
	g.noteWake()
	r.awakeFor = max(r.awakeFor-1, 0)
	if r.watched++; g.core.Asleep() {
		r.watched = 0
	}
}

// storeCommit has a replica that falls asleep store its commit index, if its log may end in a command beyond the stored one. After
// a crash it then knows all that it has shown, and can show it again without a leader. See lastCommand.
func (g *group) storeCommit() {
	if g.rest.commanded {
		g.rest.commanded = false
		g.core.StoreCommit()
		g.w.activate(g)
	}
}

// awaitsPromotion reports whether learner n can be reached and is to become a voter.
func (g *group) awaitsPromotion(n wire.NodeID) bool {
	return (g.e.cfg.Promote == nil || g.e.cfg.Promote(g.id, n)) && g.e.beacons.of(n).alive
}

// presence says what part follower n, last heard quiet ticks ago, can have in g's sleep.
func (g *group) presence(n wire.NodeID, quiet int) raft.Presence {
	_, refuses := g.refused[n]
	switch p := g.e.beacons.of(n); {
	case p.alive && !p.mute && !refuses && quiet < g.rest.watched:
		return raft.Present
	case !p.alive && !p.mute:
		return raft.Absent
	}
	return raft.Doubtful
}

// idle reports whether no request waits for the worker and the machine has applied all that it was given.
func (g *group) idle() bool {
	return len(g.incoming)+g.pending.len()+len(g.transfer)+len(g.reads.waiting)+len(g.reads.rounds) == 0 && g.snaps.told >= g.handed
}

// rests publishes that g sleeps, if it does, and reports whether it needs no more ticks.
func (g *group) rests() bool {
	if g.core == nil {
		return true
	}
	if !g.core.Asleep() || g.active || !g.idle() {
		return false
	}
	g.setAsleep(true)
	g.storeCommit()
	// Config.Promote can change its answer without notice, so a leader with learners goes on asking.
	v := g.view.Load()
	return g.snaps.idle() && !g.rest.unfit && (v.role != raft.Leader || len(v.members.Learners) == 0)
}

// noteWake publishes that g's core has woken, if it has.
func (g *group) noteWake() {
	if !g.core.Asleep() {
		g.setAsleep(false)
	}
}

func (g *group) setAsleep(asleep bool) {
	if g.asleep.Load() == asleep {
		return
	}
	g.asleep.Store(asleep)
	if e := g.e; asleep {
		g.pending = pendingBook{}
		e.appliers.shed(g)
		e.awake.Delete(g)
		e.stats.asleep.Add(1)
		e.stats.sleeps.Add(1)
	} else {
		e.awake.Store(g, nil)
		e.stats.asleep.Add(-1)
		e.stats.wakes.Add(1)
	}
	g.changed()
}

// shed frees the buffers that grew while many groups were awake, as after a start. It runs between turns, when they are empty.
func (w *worker) shed() {
	if w.crowd = max(w.crowd, len(w.ticking)); w.crowd < shedFactor*(len(w.ticking)+1) {
		return
	}
	w.crowd, w.mail, w.batch, w.toApply = 0, mail{}, logBatch{}, nil
	for _, b := range w.out.peers {
		clear(b.lanes[:])
		if len(b.lingering.msgs) == 0 {
			b.lingering = lingering{}
		}
	}
	w.inbox.shed()
}

// shed frees the memory of g's queue if that is empty.
func (p *applyPool) shed(g *group) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(g.run.queue) == 0 {
		g.run.queue = nil
	}
}

// stampSleep ties a MsgSleep to this process and to the wake-ups raised so far.
func (w *worker) stampSleep(m *wire.Message) {
	m.Context, m.Hint = w.e.beacons.boot, wire.Index(w.e.beacons.of(m.To).raised)
}

// checkSleep ends the sleep that m began, unless beacons will tell when its leader is gone. They will not if that news came first.
func (w *worker) checkSleep(g *group, m *wire.Message) {
	g.rest.slept = true
	if p := w.e.beacons.of(m.From); !p.alive || m.Context != p.boot || uint64(m.Hint) < p.received {
		g.core.Rouse()
	}
}

// sleepsThrough reports whether m merely answers a heartbeat from before g fell asleep. If such replies woke the leader, a group
// whose round trip is longer than a tick would never rest.
func (g *group) sleepsThrough(m *wire.Message) bool {
	return m.Type == wire.MsgHeartbeatReply && m.Hint == 0 && g.core.Asleep() && m.Term == g.view.Load().term
}

// reliesOn reports whether node n leads g, or follows this node in it.
func (g *group) reliesOn(n wire.NodeID) bool {
	v := g.view.Load()
	return g.core != nil && (v.leader == n || v.role == raft.Leader && slices.Contains(g.rest.members, n))
}

// recheck wakes g if it relies on node n. If all is well, the group sleeps again after one round of heartbeats.
func (w *worker) recheck(g *group, n wire.NodeID) {
	if !g.reliesOn(n) {
		return
	}
	if g.rest.watched = 0; g.core.Asleep() {
		w.visit(g, (*raft.Core).Rouse)
	}
}

// rouse wakes group id because the condition of its replica has changed. Only a replica that is ticked acts on that.
func (e *Engine) rouse(id wire.GroupID) {
	if g := e.lookup(id); g != nil && g.asleep.Load() {
		g.w.inbox.order(func(w *worker) { w.visit(g, (*raft.Core).Rouse) })
	}
}

// peerLost tells g's core that node n is gone, if it relies on that node.
func (w *worker) peerLost(g *group, n wire.NodeID) {
	if !g.reliesOn(n) {
		return
	}
	defer w.contain(g)
	if g.core.PeerLost(n); !g.core.Asleep() {
		w.activate(g)
	}
}
