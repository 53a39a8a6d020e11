package multiraft

import (
	"slices"

	"flotilla/raft/wire"
)

// remoteRequest is a proposal at a node that has no replica of its group in service. Where a
// replica would read its own group in the stages of failover.go, it asks the group's members, one
// after another:
//
//	awaitingLeader   opLocate    the member names the leader, its term, and a committed index
//	attempting       opPropose   straight to that leader, with a tag
//	catchingUp       opOutcome   the member adopts the claim (keptresults.go)
//
// Invariants:
//   - remote is set, g is nil, and op is opPropose.
//   - It waits in this node only for room, for its turn, for a tick, or for group 0's new epoch.
//   - It neither judges its claim nor withdraws its command. A member does both, and only that
//     member's word that the command will never be applied lets it leave catchingUp for an attempt.
//   - Each remoteGroups.beginAttempt is followed by one endAttempt.
type remoteRequest struct{ *request }

// directory is a Transport that knows where the replicas of other nodes are.
type directory interface {
	// OtherMembers returns the other nodes that have a replica of the group, the nearest first.
	OtherMembers(wire.GroupID) []wire.NodeID
}

// inquiry is the part of a request that only a remote one uses.
type inquiry struct {
	remote *remoteGroup  // nil unless the request is remote
	leader *remoteLeader // of the present or last attempt, or nil
	// asked has the members that were asked in this round, and refusal the most telling of their
	// refusals. leaderMoves says that one of them has named a leader that had refused.
	asked       []wire.NodeID
	refusal     *wire.Error
	leaderMoves bool
}

// otherMembers returns the nodes that a request for group id could ask.
func (e *Engine) otherMembers(id wire.GroupID) []wire.NodeID {
	if d, ok := e.cfg.Transport.(directory); ok {
		return d.OtherMembers(id)
	}
	return nil
}

// becomeRemote makes r remote if it is a command that other members can take, and reports whether
// it is.
func (r *request) becomeRemote() bool {
	if r.remote != nil {
		r.g = nil
		return true
	}
	e := r.e
	if r.op != opPropose || !r.mayForward() || e.closing.Load() {
		return false
	}
	remote := e.remotes.use(r.group)
	if e.remotes.leaderOf(remote) == nil && len(e.otherMembers(r.group)) == 0 {
		e.remotes.leave(remote)
		return false
	}
	r.g, r.remote = nil, remote
	return true
}

func (r *request) leaveRemoteGroup() {
	if r.remote != nil {
		r.e.remotes.leave(r.remote)
		r.inquiry = inquiry{}
	}
}

// beginAttempt makes an attempt at the leader that this node remembers, or asks for one.
func (r remoteRequest) beginAttempt(ctxCause error) {
	if ctxCause != nil {
		r.fail(&wire.Error{Code: wire.CodeTimeout, Group: r.group, Cause: ctxCause})
		return
	}
	if leader := r.e.remotes.leaderOf(r.remote); leader != nil {
		r.attemptAt(leader)
	} else if r.admit(r.remote) {
		r.stage = awaitingLeader
		r.beginRound()
	}
}

func (r remoteRequest) attemptAt(leader *remoteLeader) {
	r.stage = attempting
	r.leader, r.term = leader, leader.term
	r.sendTo(leader.node)
}

// forwardRequest returns the command for the leader, or the question for a member.
func (r remoteRequest) forwardRequest() (req forwardRequest, ready bool) {
	if r.stage != attempting {
		req = r.question()
		req.admitted = true
		r.until = r.e.remotes.questionContext()
		return req, true
	}

	r.until = r.e.ctx
	if !r.clearToSend() {
		return forwardRequest{}, false
	}
	var minIndex wire.Index
	minIndex, r.until = r.e.remotes.beginAttempt(r.remote, r.leader)
	r.claim = &claim{id: r.e.claims.newID() | remoteBit, term: r.term, minIndex: minIndex}
	return r.commandWith(r.claim.tag), true
}

func (r remoteRequest) handleReply(result Result, err error) {
	switch {
	case r.stage != attempting:
		r.handleMemberReply(result, err)
	case err != nil:
		r.handleFailure(toWireError(r.group, err, wire.CodeInternal))
	default:
		r.end(outcome{result: result})
	}
}

// handleFailure goes on after an attempt at r.leader has failed.
func (r remoteRequest) handleFailure(failure *wire.Error) {
	switch kind := r.recordFailure(failure); {
	case kind == inDoubt:
		r.catchUp()
	case kind == final || !r.awaitLeader():
		r.end(outcome{err: failure})
	}
}

// catchUp asks the members what has become of an attempt whose answer is lost.
func (r remoteRequest) catchUp() {
	r.stage = catchingUp
	r.e.remotes.doubt(r.remote, r.leader)
	r.beginRound()
}

// handlePauseEnd goes on in the stage awaitingLeader or catchingUp.
func (r remoteRequest) handlePauseEnd() {
	switch {
	case r.stage == catchingUp:
		r.retries++
		r.catchUp()
	case r.awaitsSuccessor():
		r.pauses++
		r.beginRound()
	default:
		r.attemptAgain()
	}
}

// handleEpoch goes on after the read of awaitEpoch has ended with err.
func (r remoteRequest) handleEpoch(err error) {
	r.recycleStageRead()
	switch {
	case wire.CodeOf(err) == wire.CodeNoLeader && r.awaitEpoch():
		// Reads give up on an election sooner than proposals do.
	case err != nil:
		r.giveUp(nil)
	case r.stage == catchingUp:
		r.retries++
		r.beginRound()
	default:
		r.attemptAgain()
	}
}

// awaitLeader looks for a leader at which another attempt may succeed, and reports whether it does.
func (r remoteRequest) awaitLeader() bool {
	code := r.setback.Code
	if !passesWithElection(code) && code != wire.CodeUnknownGroup {
		return false
	}
	if r.tryAdmit(r.remote) != noShortage {
		return false
	}
	r.stage = awaitingLeader
	if code == wire.CodeStaleEpoch {
		return r.awaitEpoch()
	}

	r.e.remotes.doubt(r.remote, r.leader)
	if known := r.e.remotes.leaderOf(r.remote); known != nil && known.term > r.term {
		r.attemptAgain()
	} else {
		r.beginRound()
	}
	return true
}

// beginRound begins to ask the members the question of r's stage.
func (r remoteRequest) beginRound() {
	r.asked, r.refusal, r.leaderMoves = r.asked[:0], nil, false
	r.askMember(wire.NoNode)
}

// askMember asks the node named, or else the next member. The leader at which the last attempt has
// failed comes last, because it may hang.
func (r remoteRequest) askMember(named wire.NodeID) {
	members := r.e.otherMembers(r.group)
	if r.leader != nil {
		members = slices.DeleteFunc(members, func(id wire.NodeID) bool { return id == r.leader.node })
		members = append(members, r.leader.node)
	}
	for _, id := range slices.Insert(members, 0, named) {
		if id != wire.NoNode && id != r.e.cfg.Self && !slices.Contains(r.asked, id) {
			r.asked = append(r.asked, id)
			r.forwardTo = id
			return
		}
	}
	r.handleRoundEnd()
}

// question returns what a member is asked in r's stage.
func (r remoteRequest) question() forwardRequest {
	if r.stage == catchingUp {
		return forwardRequest{group: r.group, op: opOutcome, data: appendMinIndex(nil, r.claim.minIndex), tag: r.claim.tag}
	}
	return forwardRequest{group: r.group, op: opLocate, tag: tag{term: r.term}}
}

// handleMemberReply goes on after the member r.forwardTo has answered r's question.
func (r remoteRequest) handleMemberReply(reply Result, err error) {
	switch {
	case err != nil:
		r.handleMemberRefusal(toWireError(r.group, err, wire.CodeInternal))
	case r.stage == awaitingLeader:
		r.handleLocated(reply)
	case reply.Index != 0:
		r.end(outcome{result: reply})
	case isNeverApplied(reply) && r.retries < maxRetries:
		r.attemptAgain()
	default:
		r.giveUp(nil)
	}
}

// handleLocated goes on after a member has answered opLocate.
func (r remoteRequest) handleLocated(reply Result) {
	node := readLeader(reply.Value)
	if node == wire.NoNode {
		r.handleMemberRefusal(r.errorf(wire.CodeNoLeader, "node %d has named none", r.forwardTo))
		return
	}
	r.handleLeader(r.e.remotes.learn(r.remote, node, reply.Term, reply.Index))
}

// handleLeader goes on after a member has named the leader.
func (r remoteRequest) handleLeader(leader *remoteLeader) {
	isSame := r.leader != nil && r.leader.node == leader.node && r.leader.term == leader.term
	switch {
	case leader.node == r.e.cfg.Self:
		// The member has not noticed yet that the replica here is gone.
		r.e.remotes.doubt(r.remote, leader)
		r.handleMemberRefusal(&wire.Error{Code: wire.CodeNoLeader, Group: r.group, Leader: leader.node})
	case r.setback == nil:
		r.attemptAt(leader)
	case isSame && needsAnotherLeader(r.setback.Code):
		r.giveUp(nil)
	case isSame && !r.mayWorkAtOnce():
		r.paused = true
	default:
		r.retries++
		r.attemptAt(leader)
	}
}

// awaitsSuccessor reports whether the leader has refused r because it is stopping. r waits for the
// two election timeouts that the leader has to hand over, and uses up no retry meanwhile.
func (r remoteRequest) awaitsSuccessor() bool {
	return r.setback != nil && r.setback.Code == wire.CodeStopped && r.pauses < 2*r.e.cfg.electionTicks()
}

// mayWorkAtOnce reports whether the same leader may take the command at once, as after it has
// withdrawn it. One that is stopping or out of reach needs time.
func (r remoteRequest) mayWorkAtOnce() bool {
	return r.setback.Ambiguous() || r.setback.Leader == r.leader.node
}

func (r remoteRequest) handleMemberRefusal(refusal *wire.Error) {
	if refusal.Code == wire.CodeStaleEpoch && r.retries < maxRetries && r.awaitEpoch() {
		r.refusal = refusal
		return
	}
	// A member that was not reached, or has no replica, says least about the group.
	saysLittle := refusal.Ambiguous() || refusal.Code == wire.CodeUnreachable || refusal.Code == wire.CodeUnknownGroup
	if r.refusal == nil || !saysLittle || r.refusal.Code == wire.CodeUnknownGroup || refusal.Leader == r.forwardTo {
		r.refusal = refusal
	}
	namesRefuser := refusal.Leader == r.e.cfg.Self || slices.Contains(r.asked, refusal.Leader)
	if namesRefuser || refusal.Code == wire.CodeStopped {
		r.leaderMoves = true
	}
	r.askMember(refusal.Leader)
}

// handleRoundEnd goes on after all members have refused. They wait for an election themselves, so
// another round helps only during a hand-over, or to learn an outcome over a new connection.
func (r remoteRequest) handleRoundEnd() {
	worthAnother := r.stage == catchingUp || r.leaderMoves
	if worthAnother && r.retries < maxRetries && !r.e.closing.Load() {
		r.paused = true
		return
	}
	r.giveUp(nil)
}

// beginLocate serves an origin that asks for the leader. If the origin has failed at the leader of
// the present term, the answer waits until that leader is confirmed or replaced.
func (r replicaRequest) beginLocate() {
	r.term = r.tag.term
	if r.g.view.Load().hasLeaderAfter(r.term) {
		return
	}
	r.setback = r.errorf(wire.CodeNoLeader, "node %d knows none", r.e.cfg.Self)
	r.stage = awaitingLeader
	if !r.beginStage() {
		r.giveUp(nil)
	}
}

// leaderReply returns the answer to opLocate.
func (g *group) leaderReply() (Result, error) {
	v := g.view.Load()
	if v.leader == wire.NoNode {
		return Result{}, g.errorf(wire.CodeNoLeader, "node %d knows none", g.e.cfg.Self)
	}
	return Result{Index: wire.Index(g.commit.Load()), Term: v.term, Value: appendNode(nil, v.leader)}, nil
}
