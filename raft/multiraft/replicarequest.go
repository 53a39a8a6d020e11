package multiraft

import (
	"cmp"

	"flotilla/internal/util/budget"
	"flotilla/raft/wire"
)

// replicaRequest is a request that learns its leader and its outcome from this node's own replica.
// That is every request but a remote one. In the stages of failover.go it does this:
//
//	awaitingLeader   reads its group, which ends when a leader is confirmed
//	attempting       waits for the worker, or for the leader to which it is forwarded
//	catchingUp       reads its group, and then has the replica judge its claim
//	withdrawing      asks the leader never to append the command (withdrawal.go)
//
// Invariants:
//   - g is set, and remote is nil.
//   - A claim is opened before its command leaves, so the replica cannot apply that unnoticed.
//   - A command in doubt is proposed again only after a read in catchingUp, and only if the replica
//     has then applied a later term or the withdrawal, and not the command.
//   - It becomes remote only while it has no claim, since no other replica can judge that.
type replicaRequest struct{ *request }

// beginAttempt queues r here, or has it forwarded to the leader.
func (r replicaRequest) beginAttempt(ctxCause error) {
	// beginWait, beginTransfer and beginRead each queue the request here and return nil, or return
	// why they cannot.
	v := r.g.view.Load()
	r.term = v.lastLedTerm()
	switch leader := v.leader; {
	case r.op == opWait:
		r.fail(r.beginWait())
	case r.op == opTransfer && leader == r.target:
		// The target leads already, so the transfer has succeeded.
	case r.mayForward() && leader != wire.NoNode && leader != r.e.cfg.Self:
		r.sendTo(leader)
	case ctxCause != nil:
		r.fail(&wire.Error{Code: wire.CodeTimeout, Group: r.group, Cause: ctxCause})
	case r.op == opTransfer:
		r.fail(r.beginTransfer())
	case r.op.isQuery():
		r.fail(r.beginRead())
	case r.op == opLocate:
		r.beginLocate()
	case r.op == opOutcome:
		r.beginOutcome()
	case leader == wire.NoNode && r.cost() > maxPassingBytes && r.survivesLeader():
		// The worker would refuse the command too, but only after it has been copied.
		r.handleFailure(r.e.countRefusal(r.errorf(wire.CodeNoLeader, "node %d knows none", r.e.cfg.Self)))
	default:
		r.proposeHere()
	}
}

// handleResponse goes on after the worker or an applier has answered.
func (r replicaRequest) handleResponse(out outcome) {
	switch {
	case r.proposal != nil:
		r.handleProposalEnd(out)
	case r.stage != attempting:
		r.handleStageEnd(out.err)
	case r.op == opTransfer && out.err != nil:
		r.local = nil
		r.handleFailure(r.e.countRefusal(r.g.toWireError(out.err)))
	default:
		r.end(out)
		r.fail(out.err)
		if r.read != nil {
			r.handleReadEnd(out)
		}
	}
}

// handleProposalEnd goes on after the worker or an applier has answered r.proposal.
// proposal.finish has counted the outcome in Stats already.
func (r replicaRequest) handleProposalEnd(out outcome) {
	p := r.proposal
	r.proposal, r.local = nil, nil
	if out.err != nil && r.lentData && r.mayForward() {
		r.data, r.lentData = p.takeData(len(r.data)), false
	}
	p.recycle()

	switch {
	case r.stage == withdrawing:
		r.handleWithdrawal(out.err)
	case out.err != nil:
		r.handleFailure(r.g.toWireError(out.err))
	default:
		r.end(out)
	}
}

// handleReadEnd counts a read that has succeeded, and recycles it in any case.
func (r replicaRequest) handleReadEnd(out outcome) {
	r.read.recycle()
	if out.err != nil || r.op == opWait {
		return
	}
	r.e.stats.reads.Add(1)
	// Placement balances the nodes by the work that their groups count. Only a linearizable read
	// counts as work, since a stale read involves no other replica and does not wake a sleeping
	// group.
	if r.op == opQuery {
		r.g.countWork(1, len(out.result.Value))
	}
}

// forwardRequest returns r itself or the withdrawal of its command, for the leader.
func (r replicaRequest) forwardRequest(memory *budget.Reservation) (req forwardRequest, ready bool) {
	r.until = r.g.reignContext(r.forwardTo)
	req = forwardRequest{group: r.group, op: r.op}
	switch {
	case r.stage == withdrawing:
		req.op, req.tag = opWithdraw, r.claim.tag
		req.admitted = true
	case r.op == opChange:
		req.data = wire.AppendChangeSet(nil, r.change)
	case r.op == opTransfer:
		req.data = appendNode(nil, r.target)
	default:
		return r.prepareAttempt(memory)
	}
	return req, true
}

// prepareAttempt is forwardRequest for a command.
//
// A tag needs the term of the leader. If the local replica does not know it, the command rather
// waits until it does. Only if it cannot wait does it go without a tag.
func (r replicaRequest) prepareAttempt(memory *budget.Reservation) (req forwardRequest, ready bool) {
	isTagged := false
	if r.survivesLeader() {
		if v := r.g.view.Load(); v.leader == r.forwardTo {
			isTagged = true
			r.term, r.until = v.term, v.reign.context()
		} else if r.retries < maxRetries {
			r.setback = r.errorf(wire.CodeNoLeader, "the leader is changing")
			if r.awaitLeader() {
				return forwardRequest{}, false
			}
		}
	}
	if !r.clearToSend() {
		return forwardRequest{}, false
	}
	if !isTagged {
		return r.commandWith(tag{}), true
	}
	r.claim = r.e.claims.add(r.g, r.term, memory)
	return r.commandWith(r.claim.tag), true
}

func (r replicaRequest) handleReply(result Result, err error) {
	switch {
	case r.stage == withdrawing:
		r.handleWithdrawal(err)
	case err != nil:
		r.handleFailure(toWireError(r.group, err, wire.CodeInternal))
	default:
		r.end(outcome{result: result})
	}
}

// handleFailure goes on after a failed attempt, made here or at the node r.forwardTo.
func (r replicaRequest) handleFailure(failure *wire.Error) {
	switch kind := r.recordFailure(failure); {
	case kind == inDoubt:
		r.catchUp()
	case kind == final:
		r.end(outcome{err: failure})
	case !r.isInService() && r.becomeRemote():
		r.attemptAgain()
	case r.awaitsSuccessor():
		r.pauses++
		r.paused = true
	case r.followsLeader():
		r.attemptAgainAt(r.nextLeader())
	case !r.awaitLeader():
		r.end(outcome{err: failure})
	}
}

// awaitsSuccessor reports whether the leader has refused r because it is stopping, and has not
// handed over yet. r waits for that for an election timeout at most.
//
// In a hand-over, awaitsSuccessor and followsLeader save a proposal the stage awaitingLeader.
func (r replicaRequest) awaitsSuccessor() bool {
	isStopping := r.op == opPropose && r.setback.Code == wire.CodeStopped && r.forwardTo != wire.NoNode
	return isStopping && r.g.view.Load().leader == r.forwardTo && r.pauses < r.e.cfg.electionTicks()
}

// nextLeader returns the leader as far as the last refusal or this replica knows it.
func (r replicaRequest) nextLeader() wire.NodeID {
	return cmp.Or(r.setback.Leader, r.g.view.Load().leader)
}

// followsLeader reports whether r goes straight to nextLeader.
func (r replicaRequest) followsLeader() bool {
	next := r.nextLeader()
	if r.forwardTo == wire.NoNode {
		return r.setback.Code == wire.CodeNotLeader && r.setback.Leader != wire.NoNode && next != r.e.cfg.Self
	}
	// A leader that is stopping is about to hand over, so the local worker can hold the proposal.
	known := next != wire.NoNode || r.setback.Code == wire.CodeStopped
	return r.op == opPropose && known && next != r.forwardTo
}

// attemptAgainAt is attemptAgain, but goes straight to leader unless that is NoNode.
func (r replicaRequest) attemptAgainAt(leader wire.NodeID) {
	if leader == wire.NoNode {
		r.attemptAgain()
		return
	}
	r.resetAttempt()
	r.term = r.g.view.Load().lastLedTerm()
	if leader == r.e.cfg.Self {
		r.proposeHere()
	} else {
		r.sendTo(leader)
	}
}

// handlePauseEnd goes on in the stage attempting or withdrawing.
func (r replicaRequest) handlePauseEnd() {
	if r.stage == attempting {
		r.handleFailure(r.setback)
	} else {
		r.catchUp() // after a failed withdrawal, which is counted already
	}
}

// awaitLeader makes r wait until another attempt may succeed, and reports whether it does.
func (r replicaRequest) awaitLeader() bool {
	if !passesWithElection(r.setback.Code) || !r.survivesLeader() {
		return false
	}
	// New commands keep coming during an election, so those that wait for it count against their
	// group's limit. One that could wait for room has no copy to count.
	if r.waitsForRoom {
		r.releaseBytes()
	} else if r.tryAdmit(r.g) != noShortage {
		return false
	}
	r.stage = awaitingLeader
	if !r.beginStage() {
		r.stage = attempting
	}
	return r.stage == awaitingLeader
}

// catchUp finds out what has become of an attempt whose answer is lost.
func (r replicaRequest) catchUp() {
	r.stage = catchingUp
	if !r.beginStage() {
		r.giveUp(nil)
	}
}

// beginStage queues the read for the stage awaitingLeader or catchingUp. It returns false if the
// read would be futile.
func (r replicaRequest) beginStage() bool {
	switch {
	case r.stage == catchingUp:
		return r.queueStageRead(r.g, opCatchUp)
	case r.setback.Code == wire.CodeStaleEpoch:
		return r.awaitEpoch()
	}
	return r.queueStageRead(r.g, opAwaitLeader)
}

// handleStageEnd goes on after the read of a stage has ended with err.
func (r replicaRequest) handleStageEnd(err error) {
	r.recycleStageRead()
	switch {
	case wire.CodeOf(err) == wire.CodeNoLeader && r.beginStage():
		// Reads give up on an election sooner than proposals do.
	case err != nil:
		r.endStage()
	case r.op == opLocate:
		r.end(outcome{})
	case r.stage == catchingUp:
		r.handleCaughtUp()
	case needsAnotherLeader(r.setback.Code) && r.g.view.Load().lastLedTerm() == r.term:
		r.giveUp(nil)
	default:
		r.attemptAgain()
	}
}

// endStage gives up on a stage whose read has failed, or has become futile. If that is because the
// replica here is gone, a command that has had no effect goes on without it.
func (r replicaRequest) endStage() {
	if r.stage == awaitingLeader && !r.isInService() && r.becomeRemote() {
		r.attemptAgain()
		return
	}
	r.giveUp(nil)
}

// handleCaughtUp decides about the claim, after the replica has applied everything that was
// committed when the stage catchingUp began.
func (r replicaRequest) handleCaughtUp() {
	verdict, _ := r.e.claims.judge(r.claim)
	// A withdrawal was committed before the stage began, and so the replica is past it.
	if verdict == undecided && r.claim.withdrawn {
		verdict = neverApplied
	}

	switch {
	case verdict == neverApplied && r.op == opOutcome:
		r.end(outcome{result: neverAppliedReply()})
	case verdict == neverApplied && r.retries < maxRetries:
		r.attemptAgain()
	case verdict == undecided && r.retries < maxRetries:
		r.retries++
		r.withdraw()
	default:
		r.giveUp(nil)
	}
}

// withdraw asks the leader never to append the command.
func (r replicaRequest) withdraw() {
	r.stage = withdrawing
	switch leader := r.g.view.Load().leader; {
	case leader != wire.NoNode && leader != r.e.cfg.Self:
		r.forwardTo = leader
	case leader == r.e.cfg.Self && r.op == opOutcome:
		if r.g.checkWritable() != nil || r.tryAdmit(r.g) != noShortage || r.beginProposal() != nil {
			r.giveUp(nil)
		}
	default:
		// The leader has been lost since it confirmed the read.
		r.catchUp()
	}
}

// handleWithdrawal goes on after the leader was asked to withdraw the command.
func (r replicaRequest) handleWithdrawal(err error) {
	r.claim.withdrawn = err == nil
	if err != nil {
		r.paused = true // or a full queue at the leader would use up all retries at once
		return
	}
	r.catchUp()
}
