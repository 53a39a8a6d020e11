package multiraft

import (
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// turn is one pass of a worker over its groups that have work. It reports whether another turn
// should follow immediately.
//
// Each group has a core (raft.Core), which decides what to do but performs no I/O. The worker is
// the goroutine that drives many cores, and "the loop" means this code around them. Other
// goroutines reach the worker only through its inbox. A turn has three parts:
//
//   - The phases up to startReadRounds empty the inbox, and feed its content to the cores.
//   - collect takes each core's output, which is called a Ready.
//   - The later phases act on that output. They send messages, give entries to the log writer, and
//     give committed entries to the appliers, the goroutines that run the state machines.
//
// No phase waits for the network, the disk or a machine. The log writer and the appliers report
// back through the inbox, in a later turn. The order of the phases matters; DESIGN.md explains it.
//
// A turn works on two lists of groups. w.ticking has those that are awake and get ticks. w.active
// has those that have had input in this turn, and may have output; activate adds a group to it. A
// group whose core is nil is out of service, and is skipped. w.e is the engine, which all workers
// share. w.halted means that the node's log has failed permanently.
func (w *worker) turn() (again bool) {
	w.turnBegan = w.e.cfg.Now()
	w.drainInbox()
	w.tick()
	w.step()
	w.propose()
	w.startReadRounds()
	w.collect()
	w.sendBatches()
	w.persist()
	w.apply()
	w.maintainSnapshots()
	w.handleReadIndexes()
	w.promoteLearners()
	again = w.finish()
	took := w.e.cfg.Now().Sub(w.turnBegan)
	w.e.stats.turn(took)
	w.overload.recordTurn(&w.e.cfg, took)
	return again
}

// drainInbox moves the content of the inbox to w.inboxItems, and runs the tasks among it. A task is
// a function that another goroutine wants to have run on this worker.
//
// Proposals stay in the inbox while the disk is behind, that is, while the worker has its limit of
// log batches that are not yet written. They are packed together later. If the disk hangs, they are
// taken out anyway, so that their callers can be sent to the next leader.
func (w *worker) drainInbox() {
	// awaited is how many log batches must be written before the worker is below its limit again.
	// If it is 0 or less, no proposal is held back.
	awaited := w.outstanding - w.e.foreground.outstandingLimit() + 1
	// The log has failed, or the disk has no space, or it has written nothing for an election
	// timeout (stalled). No batch will be written soon, so hold no proposal back.
	if w.e.halted.Load() || w.e.diskFull.Load() || w.stalled {
		awaited = 0
	}
	w.inboxItems.reset()
	w.freeBuffers()
	w.inbox.swap(&w.inboxItems, awaited)
	for _, do := range w.inboxItems.tasks {
		do(w)
	}
}

// tick ticks the groups in w.ticking if a tick of the clock has passed. It then removes the groups
// that have fallen asleep from that list.
func (w *worker) tick() {
	if w.inboxItems.ticks == 0 || w.halted {
		return
	}
	// If the log has begun to hang, hand over the leadership of this worker's groups.
	w.watchDisk()
	// An overloaded worker withholds some ticks, so that its groups' timeouts grow.
	if w.overload.withholdsTick(&w.e.cfg, len(w.ticking)) {
		// Group 0 gets the tick anyway if it has no leader, so that its election is not delayed.
		w.tickLeaderlessMetadata()
		return
	}

	// A reign is one leader's time in office. Count this tick for the reigns whose leader is
	// gone, so that the proposals which still wait for that leader's answer time out.
	w.ageReigns()
	w.e.stats.visits.Add(uint64(len(w.ticking)))
	for _, g := range w.ticking {
		if g.core != nil {
			w.tickGroup(g)
		}
	}

	w.ticking = slices.DeleteFunc(w.ticking, func(g *group) bool {
		// finishSleep reports whether the group sleeps and needs no more ticks.
		g.sleep.ticking = !g.finishSleep()
		return !g.sleep.ticking
	})
}

// tickGroup does everything that is timed for one group, including the tick of its core. Besides
// Raft's own timeouts, that is noticing members that are behind (behind.go), handing the leadership
// over if this replica is unfit to lead (condition.go), and falling asleep (sleep.go). It also
// times out waiting proposals, reads and transfers of the leadership.
//
// Like every function that calls a core, it defers quarantineOnPanic. A panic then takes only this
// replica out of service, which is called a quarantine.
func (w *worker) tickGroup(g *group) {
	defer w.quarantineOnPanic(g)
	g.tickRequiredIndex()
	w.handleCondition(g)
	w.probeSlowDisk(g)
	w.tickSleep(g)
	g.expectElectionIfLeaderless()
	if !w.e.holdsElections() {
		g.core.Tick()
	}
	// A replica that was created with GroupConfig.Campaign stands for election without waiting for
	// its election timeout.
	g.campaignEarly(g.core)
	if g.pending.len() > 0 && g.view.Load().role != raft.Leader {
		// This node has lost the leadership with proposals pending. They time out after a while.
		g.tickDeposed()
	}
	if g.noSpace.Load() {
		// The machine had no disk space for a batch of entries. The nil job makes an applier try
		// that batch again.
		w.e.appliers.put(g, nil)
	}

	// Count the ticks in which a leader has entries to apply and its state machine does nothing.
	g.watchProgress()
	g.snaps.tick(w, g)
	if len(g.transfer) > 0 {
		g.ageTransfers()
	}
	// A read may wait two election timeouts for an answer or a leader, which is longer than an
	// election takes.
	if g.reads.tick(g, 2*w.e.cfg.electionTicks()) {
		w.activate(g)
	}
	// The later phases must visit g if its core has output or has failed, or if proposals are
	// waiting.
	if g.core.HasReady() || g.core.Err() != nil || len(g.incoming) > 0 {
		w.activate(g)
	}
}

// step gives the cores the news from the inbox: which log updates have become durable, which
// entries the machines have applied, and the messages from other nodes.
func (w *worker) step() {
	if w.halted {
		return
	}
	// The log writer has finished this many batches, so the disk is not stalled.
	if w.inboxItems.batches > 0 {
		w.outstanding -= w.inboxItems.batches
		w.stallTicks = 0
		assert.That(w.outstanding >= 0, "a worker got back more log batches than it gave")
	}

	w.stepDurable()
	w.stepApplied()
	for i := range w.inboxItems.messages {
		w.stepMessage(&w.inboxItems.messages[i])
	}
	// Tell the cores which peers have died. This comes after the messages, or a dead leader's last
	// messages would make its followers follow it again.
	w.handleDeaths()
}

// stepDurable tells the cores which of their log updates have become durable.
func (w *worker) stepDurable() {
	for _, notice := range w.inboxItems.durable {
		// A notice with a done function is not for a core. Its update came from other work, such as
		// the creation of a replica.
		if notice.done != nil {
			notice.done()
			continue
		}
		w.withActiveCore(notice.g, func(core *raft.Core) { core.Persisted(notice.token) })
	}
}

// stepApplied tells the cores how far their machines have applied the log.
func (w *worker) stepApplied() {
	for _, applied := range w.inboxItems.applied {
		w.withActiveCore(applied.g, func(core *raft.Core) { core.Applied(applied.index) })
		// Record the highest applied index that the core has been told, in snaps.applied. The
		// report may be outdated, because a snapshot that was installed after these entries can be
		// reported before them.
		if applied.index > applied.g.snaps.applied {
			applied.g.appliedTerm, applied.g.snaps.applied = applied.term, applied.index
		}
		// The engine becomes ready when group 0 has applied an entry of the current leader's term.
		w.e.checkReady(applied.g)
	}
}

// withCore calls do with the core of g, unless g is out of service. The call may wake the core, so
// g is put on the ticking list.
func (w *worker) withCore(g *group, do func(*raft.Core)) {
	if g.core != nil {
		defer w.quarantineOnPanic(g)
		w.startTicking(g)
		do(g.core)
	}
}

// withActiveCore is like withCore, but also adds g to w.active, so that this turn collects the
// core's output.
func (w *worker) withActiveCore(g *group, do func(*raft.Core)) {
	if g.core != nil {
		w.activate(g)
		w.withCore(g, do)
	}
}

// stepMessage gives one message to its group's core, unless the loop handles or drops the message
// itself. Afterwards it reads what the sender's loop has added to the message (annotateMessage).
func (w *worker) stepMessage(in *inboundMessage) {
	g := in.g
	if g.core == nil || g.isStaleHeartbeatReply(&in.m) {
		return
	}
	defer w.quarantineOnPanic(g)
	if in.m.Type == wire.MsgGroupRefused {
		w.refusedBy(g, &in.m)
		return
	}

	// g.refused has the peers that have said that they do not serve the group. Any other message
	// from such a peer shows that it serves the group again.
	if _, refuses := g.refused[in.m.From]; refuses {
		delete(g.refused, in.m.From)
		g.publishRefusing()
	}
	// A node that asks for a vote although it is not a member has been removed. Tell it so.
	if w.isVoteFromNonMember(g, &in.m) {
		w.out.add(refusal(&in.m, wire.RefuseRemoved))
		return
	}
	if len(in.m.Entries) > 0 && !w.mayAcceptEntries(g) {
		w.e.stats.dropped.Add(1) // the leader keeps retrying until this disk has caught up
		return
	}

	w.activate(g)
	// MsgTimeoutNow asks this replica to take over the leadership, so the core must know whether
	// the replica is fit to lead. Each tick tells it that, but a sleeping replica gets no ticks.
	if in.m.Type == wire.MsgTimeoutNow {
		g.core.SetUnfit(w.unfit(g))
	}
	if !w.stepCore(g, &in.m) {
		return
	}

	switch {
	case carriesRequiredIndex(&in.m):
		// The leader has attached the index that a replica must have in order not to count as
		// behind (behind.go).
		g.receiveRequiredIndex(&in.m)
	case in.m.Type == wire.MsgReadIndex:
		// A follower asks on behalf of a client's read. Record that as a client's request, to which
		// snapshot transfers give way, and keep the group from falling asleep.
		w.e.foreground.recordRequest(g)
		g.keepAwake()
	case in.m.Type == wire.MsgSleep && g.core.Asleep():
		// Wake the group again if its leader's node was lost or has restarted meanwhile.
		w.checkSleep(g, &in.m)
	}
	// If the message has woken the core, show that in the state that other goroutines read.
	g.publishWake()
}

// mayAcceptEntries reports whether g may take more entries from its leader. To bound the memory, it
// may not while too many bytes wait to be written.
func (w *worker) mayAcceptEntries(g *group) bool {
	if !w.e.log.backlogTooLarge() {
		return true
	}
	// On a full disk, the entries of a group that may use the log's reserve of space bypass the
	// waiting ones.
	return w.e.diskFull.Load() && w.e.log.mayUseReserve(g.id)
}

// propose appends the proposals from the inbox to the logs of their groups. It packs those of each
// group into as few entries as the limits allow.
func (w *worker) propose() {
	for _, p := range w.inboxItems.proposals {
		switch g := p.g; {
		case w.halted:
			p.finish(Result{}, g.haltedError())
		case g.core == nil:
			p.finish(Result{}, g.fault.Load())
		default:
			g.incoming = append(g.incoming, p)
			w.activate(g)
		}
	}
	for _, g := range w.active {
		if len(g.incoming) > 0 {
			w.proposeGroup(g)
		}
	}
}

// proposeGroup appends g's incoming proposals to its log. While the leadership is being handed
// over, it leaves them waiting. If the hand-over fails, they go into the log here. If it succeeds,
// they are refused with the name of the new leader.
func (w *worker) proposeGroup(g *group) {
	defer w.quarantineOnPanic(g)
	g.keepAwake()
	// The proposals stay in g.incoming, and each tick tries them again.
	if g.core.HandingOver() {
		return
	}

	// Drop the proposals whose callers have given up. accept marks the others as begun.
	g.incoming = slices.DeleteFunc(g.incoming, func(p *proposal) bool {
		accepted := p.accept()
		if !accepted {
			g.release(p.cost) // give back the bytes that the proposal has reserved
		}
		return !accepted
	})
	w.refuseOutdatedTags(g)
	for len(g.incoming) > 0 {
		n := countForNextEntry(g.incoming)
		w.proposeEntry(g, g.incoming[:n:n])
		// Remove the proposals only after the call. If the core panics in it, evict must find them
		// in g.incoming to fail them.
		g.incoming = g.incoming[n:]
	}
	g.incoming = nil
}

// proposeEntry appends one entry with props, which then wait in g.pending for their results. props
// is a single change of membership, a single empty proposal (a barrier), or any number of commands.
func (w *worker) proposeEntry(g *group, props []*proposal) {
	var index wire.Index
	var term wire.Term
	var err error
	if set := props[0].change; set != nil {
		index, term, err = g.core.ProposeChange(*set)
	} else if props[0].empty {
		index, term, err = g.core.ProposeEmpty()
	} else {
		data := pack(props)
		index, term, err = g.core.Propose(data)
		if err == nil {
			g.countWork(len(props), len(data))
			w.offerIfAwaited(g, props)
		}
	}
	if err != nil {
		for _, p := range props {
			p.finish(Result{}, g.toWireError(err))
		}
		return
	}
	// deposedTicks counts towards the timeout of a former leader's pending proposals. The core has
	// just accepted an entry, so this node leads, and the count starts again.
	g.deposedTicks = 0
	g.pending.add(pendingEntry{index: index, term: term, props: props})
}

// startReadRounds begins a read index round for each group in which linearizable reads wait. A
// round finds the commit index that those reads must see applied.
func (w *worker) startReadRounds() {
	for _, r := range w.inboxItems.reads {
		switch g := r.g; {
		case w.halted:
			r.finish(nil, g.haltedError())
		case g.core == nil:
			r.finish(nil, g.fault.Load())
		case r.hasNewLeader():
			r.finish(nil, nil)
		default:
			w.e.foreground.recordRequest(g)
			g.reads.waiting = append(g.reads.waiting, r)
			w.activate(g)
		}
	}
	for _, g := range w.active {
		if g.core != nil && len(g.reads.waiting) > 0 {
			g.keepAwake()
			w.withActiveCore(g, func(core *raft.Core) { g.reads.startRound(core, w.turnBegan) })
		}
	}
}

// collect takes the output of the core of every active group.
func (w *worker) collect() {
	for i := 0; i < len(w.active); i++ {
		if g := w.active[i]; g.core != nil && !w.halted {
			w.collectGroup(g)
		}
	}
}

// readiesPerTurn is how many times a turn takes a Ready from one core. It is 2 because the loop may
// propose a command in response to the first Ready. That happens when this node becomes the leader
// of group 0, and proposes Config.EpochBump. With the second Ready, that command is written
// together with the empty entry that every new leader appends.
const readiesPerTurn = 2

// collectGroup takes the output of g's core. If the core has failed, it quarantines the replica.
func (w *worker) collectGroup(g *group) {
	defer w.quarantineOnPanic(g)
	g.publishWake()
	for range readiesPerTurn {
		if err := g.core.Err(); err != nil {
			g.quarantine(err)
			w.evict(g)
			return
		}
		if !g.core.HasReady() {
			return
		}

		g.core.Ready(&w.rd)
		w.distributeReady(g, &w.rd)
	}
}

// distributeReady sorts the parts of rd, the output of g's core, into the lists that the later
// phases of the turn work on.
func (w *worker) distributeReady(g *group, rd *raft.Ready) {
	w.publishLeadership(g, rd)
	for i := range rd.Messages {
		w.annotateMessage(g, &rd.Messages[i])
		// Core.Spare reports whether the message is a heartbeat whose answer is probably not
		// needed. The outbox may delay such a message.
		w.out.put(&rd.Messages[i], g.core.Spare(&rd.Messages[i]))
	}
	// A nonzero token means that the Ready has an update for the log. step gives the token back
	// to the core once the update is durable.
	if rd.Token != 0 {
		g.trackWritten(rd.Update.Entries)
		w.batch.add(g, rd)
	}
	if len(rd.Committed) > 0 {
		g.offered.Store(uint64(g.core.Offered()))
		w.toApply = append(w.toApply, applyJob{g: g, entries: slices.Clone(rd.Committed)})
	}

	g.snaps.needs = append(g.snaps.needs, rd.NeedSnapshot...)
	for _, r := range rd.Reads {
		w.readResults = append(w.readResults, readIndexResult{g: g, read: r})
	}

	w.pickLearner(g, rd.Promotable)
}

// pickLearner chooses one of the learners that the core could promote. promoteLearners acts on the
// choice later in this turn.
func (w *worker) pickLearner(g *group, promotable []wire.NodeID) {
	for _, node := range promotable {
		wantedAsVoter := w.e.cfg.Promote == nil || w.e.cfg.Promote(g.id, node)
		if wantedAsVoter && !slices.Contains(g.membersBehind(), node) {
			g.caughtUpLearner = node
			return
		}
	}
}

// annotateMessage adds information to an outgoing message that the loop has and the core does not.
func (w *worker) annotateMessage(g *group, m *wire.Message) {
	switch {
	case m.Type == wire.MsgSleep:
		// Identify this run of the process, and say how many wake-ups it has announced. The
		// follower can then recognize a MsgSleep that a restart or a wake-up has overtaken.
		w.attachBeaconState(m)
	case carriesRequiredIndex(m):
		g.attachRequiredIndex(m)
	case m.IsAck():
		// Tell the leader that it may send empty appends that need no acknowledgement.
		m.SetAcceptsCommitNotices()
	}
}

// sendBatches sends this turn's messages, in one batch for each peer.
func (w *worker) sendBatches() { w.out.flush(w) }

// persist hands this turn's log updates of all groups to the log writer.
func (w *worker) persist() {
	if len(w.batch.updates) > 0 {
		w.submitLog(&w.batch)
	}
}

// submitLog hands b to the log writer and counts it as outstanding.
func (w *worker) submitLog(b *logBatch) {
	if w.outstanding == 0 {
		w.stallTicks = 0
	}
	w.outstanding++
	w.e.log.submit(w, b)
}

// apply makes the committed changes of membership take effect, and hands the committed entries to
// the appliers.
func (w *worker) apply() {
	for i := range w.toApply {
		w.applyGroup(&w.toApply[i])
	}
	clear(w.toApply)
	w.toApply = w.toApply[:0]
}

// handleReadIndexes passes the results of finished read index rounds to the reads that wait
// for them.
func (w *worker) handleReadIndexes() {
	for _, result := range w.readResults {
		result.g.reads.handleReadIndex(result.g, result.read)
	}
	clear(w.readResults)
	w.readResults = w.readResults[:0]
}

// finish ends the turn. A group whose core has another Ready stays active, and the next turn then
// follows immediately.
func (w *worker) finish() (again bool) {
	w.e.stats.visits.Add(uint64(len(w.active)))
	w.active = slices.DeleteFunc(w.active, func(g *group) bool {
		g.active = false
		if !w.halted {
			w.withCore(g, func(core *raft.Core) { g.active = core.HasReady() })
		}
		return !g.active
	})
	// The engine is closing, and waits until the leaderships are handed over and the requests are
	// finished.
	if w.draining {
		w.checkDrained()
	}
	return len(w.active) > 0
}
