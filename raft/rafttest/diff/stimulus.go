package main

import (
	"encoding/binary"
	"fmt"

	pb "go.etcd.io/raft/v3/raftpb"

	"flotilla/raft"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

// This file gives each kind of input (a stimulus) to both halves of a pair. A pair is one simulated
// node, and its halves are our Raft core ("ours") and the reference, etcd's raft ("theirs"). w.act
// runs one such step, and then compares the states and outputs of the halves.
//
// Where our core behaves differently on purpose (a departure), the simulation checks that it was
// right to, counts the departure, and brings the reference into the same state. The variables that
// begin with dep name the departures. The functions that begin with align make up for a departure
// after the step. drain then collects the reference's further output.
//
// p.now is the state of our core as it was last read. Inside the function that is passed to w.act,
// that is still the state before the stimulus. After the step, p.before has that earlier state.

// deliver gives a message from the network to both halves of its receiver.
func (w *simulation) deliver(inFlight inFlightMessage) {
	p := w.nodes[inFlight.to]
	// A snapshot whose membership lacks its receiver is given to neither half.
	nonMember := inFlight.typ == wire.MsgSnapshot && !inFlight.snap.Membership.Contains(inFlight.to)
	if nonMember {
		w.countDeparture(depSnapshotOfOthers)
	}
	if !p.alive || nonMember {
		w.reportSnapshotLost(&inFlight.message)
		return
	}

	w.action = "deliver " + typeNames[inFlight.typ]
	if w.trace != nil {
		w.action = "deliver " + inFlight.String()
		w.tracef("%5d %s\n", w.steps, w.action)
	}

	m := &inFlight.message
	if m.typ == wire.MsgTimeoutNow {
		w.equalizeApplied(p)
	}

	w.act(p, &stimulus{kind: doDeliver, m: m}, func() {
		// Our core answers a vote request or snapshot of an old term with its own term, so expect
		// that message.
		if (m.typ == wire.MsgVote || m.typ == wire.MsgSnapshot) && m.term < p.now.term {
			p.expectTermNotice(m.from)
		}
		isReply := m.typ == wire.MsgAppendReply || m.typ == wire.MsgHeartbeatReply
		if p.now.role == raft.Leader && m.term == p.now.term && isReply {
			p.silentTicks[m.from] = 0
		}

		p.recordReadMessage(m)
		must(p.ours.core.Step(m.toOurs(w.context(m), inFlight.commit)))
		if m.typ == wire.MsgSnapshot && p.ours.install(m.snap) {
			w.total.installs++
		}
		w.applyCommitHint(p, m)
		w.deliverTheirs(p, m)
		w.applyReadIndex(p, m)
	})
	if m.typ == wire.MsgSnapshot {
		w.reportSnapshotSent(m)
	}
}

// context returns the value that our core expects in the field Context of m. The reference's
// messages have no such field, so it is supplied here. For a forwarded read, it is the number which
// the asking core gave the read. For an append reply, it is the follower's Life, by which a leader
// tells the follower from an earlier replica on the same node.
func (w *simulation) context(m *message) uint64 {
	switch m.typ {
	case wire.MsgReadIndex:
		return w.nodes[m.from].contextByReadID[m.read]
	case wire.MsgReadIndexReply:
		return w.nodes[m.to].contextByReadID[m.read]
	case wire.MsgAppendReply:
		// Give every reply the Life that the leader expects, because replicas are never rebuilt
		// here. The reference accepts every reply too.
		for _, f := range w.nodes[m.to].ours.core.Status().Followers {
			if f.Node == m.from {
				return f.Life
			}
		}
	}
	return 0
}

// deliverTheirs gives m to the reference. Where our core ignores m, or a part of it, on purpose,
// the message is withheld or trimmed so that the reference ends in the same state.
func (w *simulation) deliverTheirs(p *pair, m *message) {
	s := &p.now
	switch {
	case m.typ == wire.MsgTimeoutNow && m.term >= s.term && (s.lead != m.from || m.term > s.term):
		// Our core obeys a MsgTimeoutNow only if it comes from the leader that it knows.
		w.countDeparture(depOrderOfNobody)
		return
	case m.typ == wire.MsgPreVoteReply && !m.reject && m.term != s.term+1:
		// Ours counts a pre-vote only for the term that follows its own.
		w.countDeparture(depStalePreVote)
		return
	case m.typ == wire.MsgReadIndex && (s.role != raft.Leader || m.term != s.term):
		// Ours refuses a forwarded read unless it leads that term.
		w.countDeparture(depReadNotLeader)
		return
	case m.typ == wire.MsgAppend && m.term >= s.term && m.straddles(s.commit):
		// Ours takes the entries after the commit index, while the reference would take none. So
		// give the reference only those entries.
		w.countDeparture(depAppendBeyondCommit)
		cut := *m
		cut.index, cut.logTerm = s.commit, termAt(p.theirs.log, s.commit)
		cut.entries = m.entries[s.commit-m.index:]
		p.theirs.step(cut.toTheirs())
		return
	case m.typ == wire.MsgHeartbeat && m.term >= s.term:
		cut := *m
		cut.commit = w.heartbeatCommit(p, m)
		p.theirs.step(cut.toTheirs())
		return
	}
	p.theirs.step(m.toTheirs())
}

// straddles reports whether the append a begins before the index i and ends after it.
func (a *message) straddles(i wire.Index) bool {
	return a.index < i && i < a.index+wire.Index(len(a.entries))
}

// heartbeatCommit returns the commit index to put into the heartbeat m for the reference. Our core
// commits only up to p.verified, the index up to which its log is known to equal the leader's.
// Under a new leader, that is known only of the committed entries. heartbeatCommit checks that our
// core has kept that limit, and applies it to the heartbeat.
func (w *simulation) heartbeatCommit(p *pair, m *message) wire.Index {
	s, verified := &p.now, p.verified
	if m.term > s.term || s.lead != m.from {
		verified = s.commit
	}
	want := max(s.commit, min(m.commit, verified))
	if got := p.ours.core.Status().Commit; got != want {
		w.failf(p, "commit index %d after a heartbeat, %d is right: the log was compared up to %d", got, want, verified)
	}
	if want < m.commit {
		w.countDeparture(depHeartbeatCommit)
	}
	return min(want, m.commit)
}

// tick lets one tick pass for p.
func (w *simulation) tick(p *pair) {
	if !p.alive {
		return
	}
	// Let no write stay pending for more than half an election timeout.
	p.pendingWriteTicks++
	if p.pending() && p.pendingWriteTicks > electionTicks/2 {
		w.sync(p, allWrites)
	}
	if !p.pending() {
		p.pendingWriteTicks = 0
	}

	w.describe("tick %d", p.id)
	w.equalizeApplied(p)
	for n := range p.silentTicks {
		p.silentTicks[n]++
	}

	w.act(p, &stimulus{kind: doTick}, func() {
		was := p.ours.core.Status()
		p.ours.core.Tick()
		p.theirs.node.Tick()
		// A non-voter of ours forgets a silent leader, so make the reference forget it too.
		if was.Role == raft.Follower && !was.Membership.IsVoter(p.id) && p.ours.core.Status().Leader != was.Leader {
			w.countDeparture(depLearnerForgets)
			_ = p.theirs.node.ForgetLeader() // a failure shows up when the states are compared
		}
	})
}

// campaign lets p campaign. It first makes sure that both halves have applied the same entries.
func (w *simulation) campaign(p *pair) {
	w.equalizeApplied(p)
	w.describe("campaign %d", p.id)
	w.act(p, &stimulus{kind: doCampaign}, func() {
		p.ours.core.Campaign()
		_ = p.theirs.node.Campaign()
	})
}

// equalizeApplied completes the writes of p if one half has applied more than the other, or has a
// snapshot that is not durable yet (pendingResets). Whether a half may campaign depends on what it
// has applied.
func (w *simulation) equalizeApplied(p *pair) {
	if p.ours.applied != p.theirs.applied || p.ours.pendingResets > 0 || p.theirs.pendingResets > 0 {
		w.sync(p, allWrites)
	}
}

// describe records what the current step does, for the trace and for reports of failures.
func (w *simulation) describe(format string, args ...any) {
	w.action = fmt.Sprintf(format, args...)
	w.tracef("%5d %s\n", w.steps, w.action)
}

// propose asks p to append an entry with unique data.
func (w *simulation) propose(p *pair) {
	w.proposals++
	data := binary.BigEndian.AppendUint32(make([]byte, 0, 4), uint32(w.proposals))
	w.describe("propose %x to %d", data, p.id)
	w.act(p, &stimulus{kind: doPropose}, func() {
		_, _, err := p.ours.core.Propose(data)
		theirErr := p.theirs.node.Propose(data)
		if (err == nil) != (theirErr == nil) {
			w.failf(p, "proposal: ours %v, reference %v", err, theirErr)
		}
	})
}

// change asks p to change the membership. The reference is asked only if our core accepts.
func (w *simulation) change(p *pair, set wire.ChangeSet) {
	w.sync(p, allWrites)
	w.describe("change %v (base %d, %v) asked of %d", set.Changes, set.Base, set.SetBase, p.id)
	w.act(p, &stimulus{kind: doChange}, func() {
		if _, _, err := p.ours.core.ProposeChange(set); err != nil {
			w.countDeparture(depChangeRefused)
			return
		}
		err := p.theirs.node.ProposeConfChange(changeToTheirs(wire.AppendChangeSet(nil, &set)))
		if err != nil {
			w.failf(p, "ours takes a change, the reference says %v", err)
		}
	})
}

// transfer asks p to hand leadership over.
func (w *simulation) transfer(p *pair, to wire.NodeID) {
	w.describe("transfer from %d to %d", p.id, to)
	w.act(p, &stimulus{kind: doTransfer}, func() {
		if err := p.ours.core.TransferTo(to); err != nil || to == p.id {
			w.countDeparture(depTransferRefused)
			return
		}
		if p.now.role == raft.Leader {
			p.theirs.node.TransferLeader(uint64(to))
		}
	})
}

// readIndex asks p for a read index.
func (w *simulation) readIndex(p *pair) {
	w.sync(p, allWrites)
	w.reads++
	id := w.reads
	w.describe("read %d at %d", id, p.id)
	// The read must get an index at least as high as any that is committed by this time.
	p.asked[id] = &read{minIndex: w.maxCommit}
	w.act(p, &stimulus{kind: doRead, read: id}, func() {
		p.ours.core.ReadIndex(id)
		p.theirs.node.ReadIndex(readContext(id))
	})
}

// unreachable tells p that messages to peer could not be sent.
func (w *simulation) unreachable(p *pair, peer wire.NodeID) {
	w.describe("%d cannot reach %d", p.id, peer)
	w.act(p, &stimulus{kind: doUnreachable, peer: peer}, func() {
		p.ours.core.Unreachable(peer)
		if p.now.role == raft.Leader {
			p.theirs.node.ReportUnreachable(uint64(peer))
		}
	})
}

// applyCommitHint handles the commit index that our core's election messages carry as a hint (also
// called advice), and the reference's do not. If our core has taken a commit index from m,
// applyCommitHint checks it, and writes it into the reference's private state.
func (w *simulation) applyCommitHint(p *pair, m *message) {
	if m.commitHint == 0 {
		return
	}
	s := p.ours.core.Status()
	theirs := theirCommit.in(p.theirs.node)
	if wire.Index(*theirs) == s.Commit {
		return
	}
	if s.Commit > m.commitHint || termAt(p.ours.log, m.commitHint) != m.commitHintTerm {
		w.failf(p, "commit index %d after advice %d of term %d", s.Commit, m.commitHint, m.commitHintTerm)
	}

	w.countDeparture(depCommitAdvice)
	*theirs = uint64(s.Commit)
}

// loseElection makes the reference lose its current election, by giving it a refusal from every
// other voter.
func (w *simulation) loseElection(p *pair) {
	// Only a voter's first answer counts. So the reference must forget the votes that it has, which
	// may be a majority after a change of the voters.
	theirTracker.in(p.theirs.node).ResetVotes()

	// The reference may apply a change later than our core, so it is asked who its voters are.
	before := p.theirs.state()
	for _, n := range before.voting().list() {
		s := p.theirs.state()
		typ := pb.MsgPreVoteResp
		switch {
		case n == p.id:
			continue
		case s.role == raft.Candidate:
			typ = pb.MsgVoteResp
		case s.role != raft.PreCandidate:
			return
		}

		p.theirs.step(&pb.Message{
			Type:   typ.Enum(),
			From:   new(uint64(n)),
			To:     new(uint64(p.id)),
			Term:   new(uint64(s.term)),
			Reject: new(true),
		})
	}
}

// recount makes the reference count its votes again, by repeating its vote for itself.
func (w *simulation) recount(p *pair) {
	s := p.theirs.state()
	m := &pb.Message{
		Type: pb.MsgVoteResp.Enum(),
		From: new(uint64(p.id)),
		To:   new(uint64(p.id)),
		Term: new(uint64(s.term)),
	}
	if s.role == raft.PreCandidate {
		m.Type = pb.MsgPreVoteResp.Enum()
		m.Term = new(uint64(s.term) + 1)
	}
	p.theirs.step(m)
}

// alignState brings the reference into our core's state after a departure that changes the role or
// ends a transfer of leadership.
func (w *simulation) alignState(p *pair, stim *stimulus) {
	was := &p.before
	theirs := p.theirs.state()
	switch {
	case stim.kind == doTick && leads(was) && !leads(&p.now) && leads(&theirs):
		// Our leader has stepped down for lack of a quorum, and the reference has not yet.
		w.alignQuorumClock(p)
	case yieldedToVote(p, stim, &theirs):
		w.countDeparture(depPreCandidateYields)
		w.loseElection(p)
	case yieldedAtRemoval(p, &theirs):
		w.countDeparture(depRemovedYields)
		w.loseElection(p)
	case recountedAtChange(p, &theirs):
		w.countDeparture(depCountAtChange)
		w.recount(p)
	case abandonedTransfer(p, stim, &theirs):
		// Asking the reference to transfer to itself makes it abandon the transfer too.
		w.countDeparture(depTransferDeclined)
		p.theirs.node.TransferLeader(uint64(p.id))
	default:
		return
	}
	p.theirs.drain(w.steps, &p.out[sideTheirs])
}

// yieldedToVote reports whether our core has given up its pre-election because it has voted for
// another node, while the reference, in the state theirs, goes on.
func yieldedToVote(p *pair, stim *stimulus, theirs *state) bool {
	onlyOursYielded := p.now.role == raft.Follower && theirs.role == raft.PreCandidate
	votedForSender := stim.kind == doDeliver && stim.m.typ == wire.MsgVote && p.now.vote == stim.m.from
	return onlyOursYielded && votedForSender && p.now.term == theirs.term
}

// yieldedAtRemoval reports whether only our core has given up its election on ceasing to be a
// voter.
func yieldedAtRemoval(p *pair, theirs *state) bool {
	onlyOursYielded := p.now.role == raft.Follower && theirs.role != raft.Follower
	removed := p.before.voting().has(p.id) && !p.now.voting().has(p.id)
	return onlyOursYielded && removed
}

// recountedAtChange reports whether the roles differ because only our core has counted its votes
// again when the voters changed.
func recountedAtChange(p *pair, theirs *state) bool {
	votersChanged := !p.before.sameVoters(&p.now)
	rolesDiffer := p.now.role != theirs.role
	return votersChanged && rolesDiffer && p.before.role != raft.Follower && !leads(theirs)
}

// abandonedTransfer reports whether only our core has ended a transfer of leadership that cannot
// succeed.
func abandonedTransfer(p *pair, stim *stimulus, theirs *state) bool {
	successor := p.before.transferee
	if !leads(&p.before) || successor == wire.NoNode {
		return false
	}
	onlyOursEnded := p.now.transferee == wire.NoNode && theirs.transferee == successor
	return onlyOursEnded && transferCannotSucceed(p, stim, successor)
}

// alignQuorumClock checks that our leader was right to step down for lack of a quorum, and makes
// the reference step down too.
func (w *simulation) alignQuorumClock(p *pair) {
	heard := nodeSet(1) << p.id
	for n := range wire.NodeID(maxNodes + 1) {
		if p.silentTicks[n] < electionTicks {
			heard |= 1 << n
		}
	}

	// In a joint configuration the leader needs a majority of both sets of voters, the new and the
	// outgoing ones.
	hasMajority := func(half nodeSet) bool { return 2*len((half&heard).list()) > len(half.list()) }
	if s := &p.before; hasMajority(s.voters) && (s.outgoing == 0 || hasMajority(s.outgoing)) {
		w.failf(p, "steps down although %v of voters %v, outgoing %v, were heard within an election timeout",
			heard.list(), s.voters.list(), s.outgoing.list())
		return
	}

	w.countDeparture(depQuorumClock)
	// The reference accepts MsgCheckQuorum only from one of its own threads, so use the id of its
	// append thread. Send it twice: the first check only clears the marks of the followers that
	// were recently active, and the second then finds no quorum.
	local := ^uint64(0)
	for range 2 {
		p.theirs.step(&pb.Message{Type: pb.MsgCheckQuorum.Enum(), From: new(local)})
	}
}

// alignLeave asks the reference to leave its joint configuration, in which both the old and the new
// voters decide, if our core has begun to leave it and the reference has not.
func (w *simulation) alignLeave(p *pair) {
	ours, theirs := p.ours.log, p.theirs.log
	// Go on only if our leader's log has an entry more than the reference's, and that entry is the
	// empty change that leaves the joint configuration.
	if !leads(&p.now) ||
		len(ours) <= len(theirs) ||
		ours[len(theirs)].Kind != wire.EntryChange ||
		p.theirs.conf.GetVotersOutgoing() == nil {
		return
	}
	if set := wire.ReadChangeSet(wire.NewReader(ours[len(theirs)].Data)); len(set.Changes) > 0 {
		return
	}
	// Ours may leave before the reference when a transfer of leadership has just ended. It also may
	// when the followers have committed an entry of its term that it cannot apply yet, because its
	// own write is pending.
	awaitsOwnWrite := p.pending() && p.now.applied < p.now.commit && termAt(ours, p.now.commit) == p.now.term
	if p.before.transferee == 0 && !awaitsOwnWrite {
		w.failf(p, "ours leaves a joint configuration before the reference does")
		return
	}

	w.countDeparture(depLeaveSooner)
	if err := p.theirs.node.ProposeConfChange(&pb.ConfChangeV2{}); err != nil {
		w.failf(p, "ours leaves a joint configuration, the reference says %v", err)
	}
	p.theirs.drain(w.steps, &p.out[sideTheirs])
}

// transferCannotSucceed reports whether a transfer to n cannot succeed: n declines, cannot be
// reached, or needs a snapshot.
func transferCannotSucceed(p *pair, stim *stimulus, n wire.NodeID) bool {
	if stim.kind == doUnreachable || (stim.kind == doDeliver && stim.m.reject) {
		return true
	}
	for _, f := range p.ours.core.Status().Followers {
		if f.Node == n {
			return f.State == progress.Snapshot
		}
	}
	return false
}
