package multiraft

import (
	"cmp"
	"slices"

	"flotilla/raft/wire"
)

// This file takes a proposal through the stages of failover.go at a node that has no replica in
// service. Such a request is called remote. Where a replica would read its own group, it asks the
// group's members, one after another:
//
//	awaitingLeader   opLocate    the member names the leader, its term, and a committed index
//	attempting       opPropose   straight to that leader, with a tag
//	catchingUp       opOutcome   the member adopts the claim (keptresults.go)
//
// Below upgrade level 7 the members know neither question. The request then only asks each whether
// it leads, and goes without a tag, so a lost answer leaves its outcome unknown.

// directory is a Transport that knows where the replicas of other nodes are.
type directory interface {
	// OtherMembers returns the other nodes that have a replica of the group, the nearest first.
	OtherMembers(wire.GroupID) []wire.NodeID
	// PeersKeepResults reports whether all nodes of the cluster serve opLocate and opOutcome.
	PeersKeepResults() bool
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

func (e *Engine) peersKeepResults() bool {
	d, ok := e.cfg.Transport.(directory)
	return ok && d.PeersKeepResults()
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

// beginRemotely makes an attempt at the leader that this node remembers, or asks for one.
func (r *request) beginRemotely() {
	// A leader that was learned before the upgrade was finalized has no term for the tag.
	leader := r.e.remotes.leaderOf(r.remote)
	if leader != nil && (leader.term != 0 || !r.e.peersKeepResults()) {
		r.attemptAt(leader)
	} else if r.admit(r.remote) {
		r.stage = awaitingLeader
		r.beginRound()
	}
}

func (r *request) attemptAt(leader *remoteLeader) {
	r.stage = attempting
	r.leader, r.term = leader, leader.term
	r.sendTo(leader.node)
}

// awaitRemoteLeader is awaitLeader for a remote request.
func (r *request) awaitRemoteLeader() bool {
	code := r.setback.Code
	if !passesWithElection(code) && code != wire.CodeUnknownGroup {
		return false
	}
	if r.tryAdmit(r.remote) != noShortage {
		return false
	}
	r.stage = awaitingLeader
	if code == wire.CodeStaleEpoch {
		return r.beginStage()
	}

	r.e.remotes.doubt(r.remote, r.leader)
	if known := r.e.remotes.leaderOf(r.remote); known != nil && known.term > r.term {
		r.attemptAgain(wire.NoNode)
	} else {
		r.beginRound()
	}
	return true
}

// beginRound begins to ask the members the question of r's stage.
func (r *request) beginRound() {
	r.asked, r.refusal, r.leaderMoves = r.asked[:0], nil, false
	r.askMember(wire.NoNode)
}

// askMember asks the node named, or else the next member. The leader at which the last attempt has
// failed comes last, because it may hang.
func (r *request) askMember(named wire.NodeID) {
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
func (r *request) question() forwardRequest {
	switch {
	case r.stage == catchingUp:
		return forwardRequest{group: r.group, op: opOutcome, data: appendFloor(nil, r.claim.floor), tag: r.claim.tag}
	case !r.e.peersKeepResults():
		return leadershipQuestion(r.group, r.forwardTo)
	}
	return forwardRequest{group: r.group, op: opLocate, tag: tag{term: r.term}}
}

// handleMemberReply goes on after the member r.forwardTo has answered r's question.
func (r *request) handleMemberReply(reply Result, err error) {
	switch {
	case err != nil:
		r.handleMemberRefusal(toWireError(r.group, err, wire.CodeInternal))
	case r.stage == awaitingLeader:
		// The reply to a leadershipQuestion has no value, and says that the member leads.
		node := cmp.Or(readLeader(reply.Value), r.forwardTo)
		r.handleLeader(r.e.remotes.learn(r.remote, node, reply.Term, reply.Index))
	case reply.Index != 0:
		r.end(outcome{result: reply})
	case isNeverApplied(reply) && r.retries < maxRetries:
		r.attemptAgain(wire.NoNode)
	default:
		r.giveUp(nil)
	}
}

// handleLeader goes on after a member has named the leader.
func (r *request) handleLeader(leader *remoteLeader) {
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

// awaitsRemoteSuccessor is awaitsSuccessor for a remote request. It waits for the two election
// timeouts that a stopping leader has to hand over, and uses up no retry meanwhile.
func (r *request) awaitsRemoteSuccessor() bool {
	return r.setback != nil && r.setback.Code == wire.CodeStopped && r.pauses < 2*r.e.cfg.electionTicks()
}

// mayWorkAtOnce reports whether the same leader may take the command at once, as after it has
// withdrawn it. One that is stopping or out of reach needs time.
func (r *request) mayWorkAtOnce() bool {
	return r.setback.Ambiguous() || r.setback.Leader == r.leader.node
}

func (r *request) handleMemberRefusal(refusal *wire.Error) {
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
func (r *request) handleRoundEnd() {
	worthAnother := r.stage == catchingUp || r.leaderMoves
	if worthAnother && r.retries < maxRetries && !r.e.closing.Load() {
		r.paused = true
		return
	}
	r.giveUp(nil)
}

// lastFailure returns what r reports if it gives up now. A remote request may not have made an
// attempt yet.
func (r *request) lastFailure() *wire.Error {
	switch {
	case r.setback != nil:
		return r.setback
	case r.refusal != nil:
		return toWireError(r.group, unknownAsUnreachable(r.refusal), wire.CodeInternal)
	}
	return r.errorf(wire.CodeNoLeader, "no member has named the leader")
}

// beginLocate serves an origin that asks for the leader. If the origin has failed at the leader of
// the present term, the answer waits until that leader is confirmed or replaced.
func (r *request) beginLocate() {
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
