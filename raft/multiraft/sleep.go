package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// A node may hold thousands of groups, most of them idle, and ticking them all would cost processor
// time and heartbeats for nothing. So an idle group sleeps: its replicas send nothing, and most are
// not ticked. In their place, each node sends each other node one beacon per tick (beacon.go).
// Sleep is never needed for safety, because a woken leader still needs a majority for every read
// and write. The rules of a single core are in raft/sleep.go, and the reasons in
// DESIGN.md#sleep.
//
// # When a group sleeps
//
// The leader decides, in tickSleep, at each tick. All of this must hold:
//
//   - It is not group 0 (maySleep).
//   - The leader has had no proposal and no linearizable read for two election timeouts
//     (keepAwake).
//   - No request waits, and the machine has applied all that it was given (hasNoWork).
//   - The node is not closing, its disk does not hang, the machine is not stuck, and no learner in
//     reach awaits its promotion.
//   - The whole log is committed and durable, no change or transfer is in progress, and every
//     follower has all of it (Core.SleepAmong). A follower whose node is gone is left out, as long
//     as a majority remains (presence).
//
// The leader's core then sends MsgSleep instead of a heartbeat, and sleeps. A follower that has the
// same commit index and nothing pending sleeps too, without an answer; any other wakes the leader
// again. So does one that cannot rely on the beacons of the leader's node (checkSleep). On each
// node, finishSleep then shows the replica as asleep and has it taken off worker.ticking.
//
// # What wakes it
//
//   - A request. A proposal, a linearizable read, a membership change or a transfer wakes the core
//     that it is given to, and the messages that it causes wake the others. A stale read goes
//     straight to the machine and wakes nobody.
//   - A Raft message (stepMessage), except a late answer to a heartbeat from before the sleep
//     (isStaleHeartbeatReply).
//   - The loss of a node: its beacons have failed for an election timeout, or come from a new
//     process (beacons.setAlive, peerLost). The followers of that node elect a new leader
//     immediately. A leader wakes only if it has no majority left. If the node said goodbye or is
//     known to have died, its followers do not wait for the beacons to fail (worker.peerLeft,
//     handleDeaths).
//   - A wake-up. If a replica that has slept goes out of service, or if its role, term, leader or
//     members change, group.publish has the next beacons name the group (beacons.wakeMembers). The
//     other nodes then wake it (beacons.handleBeacon, wakeIfReliesOn).
//   - The return of a node, or a gap in its count of wake-ups. Every group that one of the two
//     nodes leads and the other follows wakes for a round of heartbeats (wakeIfReliesOn).
//   - A problem on this node, so that a leader can hand over: a machine gets stuck (wakeGroup), the
//     log runs full (handleFullLog), a write to the log hangs or the node closes (handOver). A
//     follower that is fit again also wakes its group (handleCondition).
//
// Any call of a core through worker.withCore or worker.activate puts the group back on
// worker.ticking, and publishWake shows it as awake if the core has woken. Core.Wake wakes one
// replica, which is enough on a leader. Core.Rouse works from any replica, because a follower then
// wakes its leader too.

// sleepState is what the worker keeps about the sleep of one group. The group's view is its
// published role, term, leader and members. A replica is unfit if it should not lead, as with a
// hung disk or a stuck machine.
type sleepState struct {
	ticking bool // the group is in worker.ticking
	// slept says that the group has slept since its view last changed, so other replicas may still
	// sleep in reliance on that view.
	slept          bool
	commitUnstored bool // commands were written to the log since the commit index was last stored
	// unfit is what Core.SetUnfit was last told. An unfit replica is still ticked, so that its
	// leader learns when it is fit again.
	unfit bool

	// requiredTicks belongs to behind.go. A replica counts as behind if it lacks the required
	// index, and tickRequiredIndex raises that index at the end of each period of ticks.
	// requiredTicks counts the ticks of the current period.
	requiredTicks int32
	awakeFor      int32 // how many more ticks the group stays awake after its last request
	// observedTicks counts the ticks since the group woke, or since wakeIfReliesOn was told of a
	// change at a member's node. Answers from before then prove nothing, so a follower counts as
	// present only if it has answered within these ticks.
	observedTicks int32
	members       []wire.NodeID // the other members, as the beacons count them
}

// maySleep reports whether g is allowed to sleep at all. Group 0 is not: its heartbeats cost
// little, and the nodes' readiness and the epoch depend on its having a leader.
func (g *group) maySleep() bool { return g.id != wire.MetadataGroup }

// keepAwake records a request. g then stays awake for awakeElections election timeouts, because
// another one is likely to follow.
func (g *group) keepAwake() { g.sleep.awakeFor = int32(awakeElections * g.e.cfg.electionTicks()) }

// startTicking puts g on the list of groups that get ticks. It stays there until finishSleep says
// that it needs no more.
func (w *worker) startTicking(g *group) {
	if !g.sleep.ticking {
		g.sleep.ticking = true
		w.ticking = append(w.ticking, g)
	}
}

// tickSleep puts an idle leader to sleep. It runs before the core's tick, so that MsgSleep takes
// the place of a heartbeat.
func (w *worker) tickSleep(g *group) {
	sleep := &g.sleep
	v := g.view.Load()
	switch {
	case !g.maySleep():
		// The group always stays awake.
	case v.role != raft.Leader:
		g.rouseSilentLeader(v.leader)
	case w.leaderMustStayAwake(g, v):
		g.core.Wake()
	case sleep.awakeFor == 0 && !w.stalled && g.hasNoWork():
		// No request has come for a while, the disk does not hang, and no work is left. SleepAmong
		// puts the core to sleep if the followers allow that too.
		if g.core.SleepAmong(g.presence) {
			sleep.slept = true
		}
	}

	g.publishWake()
	sleep.awakeFor = max(sleep.awakeFor-1, 0)
	sleep.observedTicks++
	if g.core.Asleep() {
		sleep.observedTicks = 0
	}
}

// rouseSilentLeader wakes the leader if beacons arrive from its node but its heartbeats do not. The
// leader then probably sleeps, and its MsgSleep was lost. Waking it is cheaper than an election.
func (g *group) rouseSilentLeader(leader wire.NodeID) {
	if !g.core.MissesLeader() {
		return
	}
	p := g.e.beacons.peerState(leader)
	if p.alive && p.silentTicks <= freshBeaconTicks {
		g.core.Rouse()
	}
}

// leaderMustStayAwake reports whether g's leader has yet to hand its leadership over, because its
// node is closing or its machine is stuck, or has yet to promote a learner.
func (w *worker) leaderMustStayAwake(g *group, v *view) bool {
	if w.draining || g.localCondition() == Stuck {
		return true
	}
	return slices.ContainsFunc(v.members.Learners, g.awaitsPromotion)
}

// storeCommit has a replica that falls asleep write its commit index to the log, if a command may
// lie beyond the index stored so far. After a crash, the replica then knows that everything it has
// shown to clients is committed, and can serve it again without a leader. See replayTarget.
func (g *group) storeCommit() {
	if g.sleep.commitUnstored {
		g.sleep.commitUnstored = false
		g.core.StoreCommit()
		g.w.activate(g)
	}
}

// awaitsPromotion reports whether learner n can be reached and is to become a voter.
func (g *group) awaitsPromotion(n wire.NodeID) bool {
	return (g.e.cfg.Promote == nil || g.e.cfg.Promote(g.id, n)) && g.e.beacons.peerState(n).alive
}

// presence tells the leader's core how to count follower n when it decides whether to sleep. The
// parameter quiet is the number of ticks since the core last heard from n. The results are:
//   - Present: beacons pass both ways (alive), the node does not refuse the group, and its replica
//     has answered within observedTicks.
//   - Absent: its node is gone, and the group will be woken when the node is back.
//   - Doubtful: anything else. This keeps the group awake.
func (g *group) presence(n wire.NodeID, quiet int) raft.Presence {
	_, refuses := g.refused[n]
	switch p := g.e.beacons.peerState(n); {
	case p.alive && !refuses && quiet < int(g.sleep.observedTicks):
		return raft.Present
	case !p.alive:
		return raft.Absent
	}
	return raft.Doubtful
}

// hasNoWork reports whether no request waits for the worker, and the machine has applied the last
// entry that it was given (handedOut). That is a condition for sleep, and says nothing about
// whether the core sleeps.
func (g *group) hasNoWork() bool {
	requests := len(g.incoming) + g.pending.len() + len(g.transfer) + len(g.reads.waiting) + len(g.reads.rounds)
	return requests == 0 && g.snaps.applied >= g.handedOut
}

// finishSleep completes the falling asleep that g's core has begun, and runs at the end of each
// tick. If the core sleeps and the worker has no work for g either, it publishes the replica as
// asleep. It reports whether the worker can stop ticking g. Some replicas sleep and are still
// ticked, though they send nothing: one with snapshot work, an unfit one, and a leader with
// learners.
func (g *group) finishSleep() (stopTicking bool) {
	if g.core == nil {
		return true
	}
	if !g.core.Asleep() || g.active || !g.hasNoWork() {
		return false
	}
	g.setAsleep(true)
	// A replica counts as behind if it lacks the required index (behind.go). Ticks would raise that
	// index to the applied one after a while. They stop here, so raise it now.
	g.required.index = max(g.required.index, g.snaps.applied)
	g.storeCommit()
	// A leader with learners is still ticked, because Config.Promote may allow a promotion at any
	// time, and must be polled for that.
	v := g.view.Load()
	leadsLearners := v.role == raft.Leader && len(v.members.Learners) > 0
	return g.snaps.needsNoTicks() && !g.sleep.unfit && !leadsLearners
}

// publishWake updates g's published state to awake, if its core has woken.
func (g *group) publishWake() {
	if !g.core.Asleep() {
		g.setAsleep(false)
	}
}

// setAsleep records for status and metrics whether g sleeps. It does not change the core.
func (g *group) setAsleep(asleep bool) {
	if g.asleep.Load() == asleep {
		return
	}
	g.asleep.Store(asleep)
	e := g.e
	if asleep {
		// The queues are empty. Free their memory.
		g.pending = pendingQueue{}
		e.appliers.freeQueue(g)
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

// freeBuffers frees the buffers that grew while many groups were awake, as after a start. It runs
// between turns, when they are empty.
func (w *worker) freeBuffers() {
	w.peakTicking = max(w.peakTicking, len(w.ticking))
	// Wait until the number of groups awake has fallen far below its peak.
	if w.peakTicking < freeBuffersFactor*(len(w.ticking)+1) {
		return
	}
	w.peakTicking = 0
	w.inboxItems = inboxItems{}
	w.batch = logBatch{}
	w.toApply = nil
	for _, b := range w.out.peers {
		clear(b.lanes[:])
		if len(b.lingering.msgs) == 0 {
			b.lingering = lingering{}
		}
	}
	w.inbox.freeBuffers()
}

// freeQueue frees the memory of g's queue if that is empty.
func (p *applyPool) freeQueue(g *group) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(g.apply.queue) == 0 {
		g.apply.queue = nil
	}
}

// attachBeaconState writes two values into a MsgSleep. Context gets the bootID, which identifies
// this run of the node's process. Hint gets the number of wake-ups that the process has announced
// to the receiver so far. The follower's checkSleep can then recognize a MsgSleep that was
// overtaken by a restart or a wake-up.
func (w *worker) attachBeaconState(m *wire.Message) {
	m.Context = w.e.beacons.bootID
	m.Hint = wire.Index(w.e.beacons.peerState(m.To).wakeUpsOut)
}

// checkSleep runs after the MsgSleep m has put a follower to sleep. A sleeping follower relies on
// the beacons to tell it when its leader is gone. That news comes only once, so if it came before
// m, the follower would sleep without a leader. checkSleep therefore wakes the group in
// three cases:
//   - The leader's node is lost.
//   - It has restarted since it sent m, so that its bootID differs from m.Context.
//   - It has sent a wake-up after m, so that the count received here (wakeUpsIn) exceeds m.Hint.
func (w *worker) checkSleep(g *group, m *wire.Message) {
	g.sleep.slept = true
	p := w.e.beacons.peerState(m.From)
	restarted := m.Context != p.bootID
	if !p.alive || restarted || uint64(m.Hint) < p.wakeUpsIn {
		g.core.Rouse()
	}
}

// isStaleHeartbeatReply reports whether m merely answers a heartbeat from before g fell asleep. If
// such replies woke the leader, a group whose round trip is longer than a tick would never sleep. A
// follower that does mean to wake its leader sets Hint.
func (g *group) isStaleHeartbeatReply(m *wire.Message) bool {
	return m.Type == wire.MsgHeartbeatReply && m.Hint == 0 && g.core.Asleep() && m.Term == g.view.Load().term
}

// reliesOn reports whether g's sleep depends on node n: either n leads g, or this node leads g and
// n is one of its other members.
func (g *group) reliesOn(n wire.NodeID) bool {
	v := g.view.Load()
	return g.core != nil && (v.leader == n || (v.role == raft.Leader && slices.Contains(g.sleep.members, n)))
}

// wakeIfReliesOn wakes g if it relies on node n. If all is well, the group sleeps again after one
// round of heartbeats.
func (w *worker) wakeIfReliesOn(g *group, n wire.NodeID) {
	if !g.reliesOn(n) {
		return
	}
	g.sleep.observedTicks = 0
	if g.core.Asleep() {
		w.withActiveCore(g, (*raft.Core).Rouse)
	}
}

// wakeGroup wakes group id because the condition of its replica has changed, which handleCondition
// notices only during a tick.
func (e *Engine) wakeGroup(id wire.GroupID) {
	if g := e.lookup(id); g != nil && g.asleep.Load() {
		g.w.inbox.enqueueTask(func(w *worker) { w.withActiveCore(g, (*raft.Core).Rouse) })
	}
}

// peerLost tells g's core that node n is gone, if it relies on that node or is campaigning.
func (w *worker) peerLost(g *group, n wire.NodeID) {
	role := g.view.Load().role
	campaigning := role == raft.PreCandidate || role == raft.Candidate
	concerned := g.reliesOn(n) || campaigning
	if g.core == nil || !concerned {
		return
	}
	defer w.quarantineOnPanic(g)
	g.core.PeerLost(n)
	if !g.core.Asleep() {
		w.activate(g)
	}
}
