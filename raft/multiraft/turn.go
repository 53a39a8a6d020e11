package multiraft

import (
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// turn is one pass over the groups that have work, and reports whether another should follow
// immediately. The phases up to startReadRounds feed the cores. collect takes their output, and the
// later phases act on it. No phase waits for the network, the disk or a machine. The order of the
// phases matters; DESIGN.md explains it.
//
// A turn works on two lists of groups. w.ticking has those that are awake and get ticks. w.active
// has those that have had input in this turn, and may have output. A group whose core is nil is out
// of service, and is skipped.
func (w *worker) turn() (again bool) {
	started := w.e.cfg.Now()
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
	took := w.e.cfg.Now().Sub(started)
	w.e.stats.turn(took)
	w.overload.recordTurn(&w.e.cfg, took)
	return again
}

// drainInbox empties the inbox. Proposals stay in it while the disk is behind: they will be packed
// together. If the disk hangs they come out, so that their callers can go to the next leader.
func (w *worker) drainInbox() {
	// awaited is how many log batches must come back before the worker is below its limit again.
	awaited := w.outstanding - maxOutstandingBatches + 1
	// No batch will come back soon, so hold no proposal back.
	if w.e.halted.Load() || w.e.full.Load() || w.stalled {
		awaited = 0
	}
	w.inboxItems.reset()
	w.freeBuffers()
	w.inbox.swap(&w.inboxItems, awaited)
	for _, do := range w.inboxItems.tasks {
		do(w)
	}
}

// tick ticks the groups on the ticking list, if a tick has passed, and takes those off the list
// that have fallen asleep.
func (w *worker) tick() {
	if w.inboxItems.ticks == 0 || w.halted {
		return
	}
	w.watchDisk()
	// An overloaded worker withholds some ticks, so that its groups' timeouts grow.
	if w.overload.skips(&w.e.cfg, len(w.ticking)) {
		w.tickLeaderlessMetadata()
		return
	}

	w.ageTenures()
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

// tickGroup does everything that is timed for one group, including the tick of its core.
func (w *worker) tickGroup(g *group) {
	defer w.quarantineOnPanic(g)
	g.tickRequiredIndex()
	w.handleCondition(g)
	w.probeSlowDisk(g)
	w.tickSleep(g)
	g.expectElectionIfLeaderless()
	g.core.Tick()
	g.campaignEarly(g.core)
	if g.pending.len() > 0 && g.view.Load().role != raft.Leader {
		// This node has lost the leadership with proposals pending. They time out after a while.
		g.tickDeposed()
	}
	if g.noSpace.Load() {
		// The machine had no disk space for a batch. Have an applier try it again.
		w.e.appliers.put(g, nil)
	}

	g.watchProgress()
	g.snaps.tick(w, g)
	if len(g.transfer) > 0 {
		g.ageTransfers()
	}
	// Reads wait two election timeouts for an answer or a leader, which is longer than an election.
	if g.reads.tick(g, 2*w.e.cfg.electionTicks()) {
		w.activate(g)
	}
	if g.core.HasReady() || g.core.Err() != nil || len(g.incoming) > 0 {
		w.activate(g)
	}
}

// step tells the cores what became durable, what was applied, and what others said.
func (w *worker) step() {
	if w.halted {
		return
	}
	if w.inboxItems.batches > 0 {
		w.outstanding -= w.inboxItems.batches
		w.stallTicks = 0
		assert.That(w.outstanding >= 0, "a worker got back more log batches than it gave")
	}

	for _, notice := range w.inboxItems.durable {
		// The update did not come from a core, but from work such as the creation of a replica.
		if notice.done != nil {
			notice.done()
			continue
		}
		w.withActiveCore(notice.g, func(core *raft.Core) { core.Persisted(notice.token) })
	}

	for _, applied := range w.inboxItems.applied {
		w.withActiveCore(applied.g, func(core *raft.Core) { core.Applied(applied.index) })
		// The notice is out of date if a snapshot that was installed later was reported first.
		if applied.index > applied.g.snaps.applied {
			applied.g.appliedTerm, applied.g.snaps.applied = applied.term, applied.index
		}
		w.e.checkReady(applied.g)
	}

	for i := range w.inboxItems.messages {
		w.stepMessage(&w.inboxItems.messages[i])
	}
	w.handleDeaths()
}

// withCore calls do with the core of g, if it has one.
func (w *worker) withCore(g *group, do func(*raft.Core)) {
	if g.core != nil {
		defer w.quarantineOnPanic(g)
		w.startTicking(g)
		do(g.core)
	}
}

// withActiveCore is withCore, and puts g on this turn's list.
func (w *worker) withActiveCore(g *group, do func(*raft.Core)) {
	if g.core != nil {
		w.activate(g)
		w.withCore(g, do)
	}
}

// stepMessage gives one message to its group's core, unless the loop deals with it alone.
// Afterwards it reads what the sender's loop has added to the message (annotateMessage).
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

	if _, refuses := g.refused[in.m.From]; refuses {
		delete(g.refused, in.m.From)
		g.publishRefusing()
	}
	// Tell a node that campaigns although it is no member that it was removed.
	if w.isVoteFromNonMember(g, &in.m) {
		w.out.add(refusal(&in.m, wire.RefuseRemoved))
		return
	}
	// Drop entries while too many bytes wait to be written (log.full). The exception is a disk
	// without space (e.full), if this group may use the log's reserve: its entries bypass
	// the queue.
	if len(in.m.Entries) > 0 && w.e.log.full() && !(w.e.full.Load() && w.e.log.mayUseReserve(g.id)) {
		w.e.stats.dropped.Add(1) // the leader probes until the disk has caught up
		return
	}

	w.activate(g)
	// Tell the core whether it is fit to take over. Ticks do that, but a sleeping replica has none.
	if in.m.Type == wire.MsgTimeoutNow {
		g.core.SetUnfit(w.unfit(g))
	}
	if !w.stepCore(g, &in.m) {
		return
	}

	switch {
	case carriesRequiredIndex(&in.m):
		g.receiveRequiredIndex(&in.m)
	case in.m.Type == wire.MsgReadIndex:
		w.e.foreground.recordRequest(g)
		g.keepAwake()
	case in.m.Type == wire.MsgSleep && g.core.Asleep():
		w.checkSleep(g, &in.m)
	}
	g.publishWake()
}

// propose packs what came in for each group into as few entries as the limits allow.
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

// proposeGroup appends g's incoming proposals. During a planned hand-over it leaves them where they
// are. Afterwards they go into the log here, or are refused with the name of the new leader.
func (w *worker) proposeGroup(g *group) {
	defer w.quarantineOnPanic(g)
	g.keepAwake()
	// The proposals stay in g.incoming, and each tick tries them again.
	if g.core.HandingOver() {
		return
	}

	g.incoming = slices.DeleteFunc(g.incoming, func(p *proposal) bool {
		accepted := p.accept()
		if !accepted {
			g.release(p.cost) // its caller has cancelled with CodeTimeout (caller.cancel)
		}
		return !accepted
	})
	for len(g.incoming) > 0 {
		n := batchOf(g.incoming)
		w.proposeEntry(g, g.incoming[:n:n])
		g.incoming = g.incoming[n:] // only now, so that evict answers them if the core panics
	}
	g.incoming = nil
}

// proposeEntry appends one entry with props, which the pending queue then owns.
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
		}
	}
	if err != nil {
		for _, p := range props {
			p.finish(Result{}, g.toWireError(err))
		}
		return
	}
	// This node leads, so restart the time for which a former leader keeps its proposals.
	g.deposedTicks = 0
	g.pending.add(pendingEntry{index: index, term: term, props: props})
}

// startReadRounds begins a read index round for each group in which reads wait.
func (w *worker) startReadRounds() {
	for _, r := range w.inboxItems.reads {
		switch g := r.g; {
		case w.halted:
			r.finish(nil, g.haltedError())
		case g.core == nil:
			r.finish(nil, g.fault.Load())
		default:
			w.e.foreground.recordRequest(g)
			g.reads.waiting = append(g.reads.waiting, r)
			w.activate(g)
		}
	}
	for _, g := range w.active {
		if g.core != nil && len(g.reads.waiting) > 0 {
			g.keepAwake()
			w.withActiveCore(g, g.reads.startRound)
		}
	}
}

// collect asks the core of every visited group what it wants done.
func (w *worker) collect() {
	for i := 0; i < len(w.active); i++ {
		if g := w.active[i]; g.core != nil && !w.halted {
			w.collectGroup(g)
		}
	}
}

// readiesPerTurn is how many times a turn takes a Ready from one core. It is 2 because the loop may
// propose in response to the first Ready. A new leader of group 0 does that (Config.EpochBump), and
// its empty entry and that command then share one write.
const readiesPerTurn = 2

// collectGroup takes the Ready of g's core, and sorts its parts into the lists that the later
// phases of the turn work on.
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

		rd := &w.rd
		g.core.Ready(rd)
		w.publishLeadership(g, rd)
		for i := range rd.Messages {
			w.annotateMessage(g, &rd.Messages[i])
			// Core.Spare reports whether the message is a redundant heartbeat.
			w.out.put(&rd.Messages[i], g.core.Spare(&rd.Messages[i]))
		}
		// A token means that the Ready has an update for the log.
		if rd.Token != 0 {
			g.trackWritten(rd.Update.Entries)
			w.batch.add(g, rd)
		}
		if len(rd.Committed) > 0 {
			w.toApply = append(w.toApply, applyJob{g: g, entries: slices.Clone(rd.Committed)})
		}

		g.snaps.needs = append(g.snaps.needs, rd.NeedSnapshot...)
		for _, r := range rd.Reads {
			w.readResults = append(w.readResults, readIndexResult{g: g, read: r})
		}

		// Pick one learner to promote: placement must want it as a voter, and it must not
		// be behind.
		for _, node := range rd.Promotable {
			if (w.e.cfg.Promote == nil || w.e.cfg.Promote(g.id, node)) && !slices.Contains(g.membersBehind(), node) {
				g.learner = node
				break
			}
		}
	}
}

// annotateMessage adds to a message of g's core what only the loop knows.
func (w *worker) annotateMessage(g *group, m *wire.Message) {
	switch {
	case m.Type == wire.MsgSleep:
		w.attachBeaconState(m)
	case carriesRequiredIndex(m):
		g.attachRequiredIndex(m)
	case m.IsAck():
		// Tell the leader that it may send empty appends that need no acknowledgement.
		m.SetAcceptsCommitNotices()
	}
}

// sendBatches sends what the groups have for each peer, together.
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

// apply lets changes of membership take effect and hands committed entries to the machines.
func (w *worker) apply() {
	for i := range w.toApply {
		w.applyGroup(&w.toApply[i])
	}
	clear(w.toApply)
	w.toApply = w.toApply[:0]
}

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
	if w.draining {
		w.checkDrained()
	}
	return len(w.active) > 0
}
