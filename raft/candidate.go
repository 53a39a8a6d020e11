package raft

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// This file runs an election from the side of the node that wants to lead:
//
//  1. campaign makes the node a PreCandidate, and sends the requests for pre-votes.
//  2. countVote records each reply, and decideElection acts as soon as a majority agrees.
//  3. After a won pre-vote, becomeCandidate raises the term and sends the requests for votes.
//  4. The replies are counted as in step 2. A winner becomes the leader, and a loser a follower.

// campaignReason says why a node campaigns. An election normally has two rounds. A PreCandidate
// asks whether it would get the votes, without raising its term (thesis section 9.6). Only if a
// majority would grant them does it become a Candidate and ask for real votes.
type campaignReason uint8

const (
	byTimeout  campaignReason = iota // the election timeout has passed; begin with a pre-vote
	byTransfer                       // the leader ordered it; skip the pre-vote
)

// transferContext is the value of the field Context in a MsgVote that belongs to an election which
// the leader has ordered, to hand over its leadership.
const transferContext = 1

// electable reports whether this node may campaign. All of these must hold:
//   - It has applied the membership change that added it, whose index is Config.Since.
//   - It is a voter, its disk does not hang, and it is not installing a snapshot.
//   - It has applied every membership change that it knows to be committed. With an outdated
//     membership it could win a majority that does not overlap the one that elected another leader
//     (invariant I13 in the package comment).
//   - Its term can still be raised.
func (c *Core) electable() bool {
	if c.membership.Index < c.cfg.Since {
		return false
	}
	return c.membership.IsVoter(c.self) &&
		!c.diskHangs() &&
		!c.unappliedChange() &&
		!c.install.active &&
		c.term < wire.MaxNumber
}

// Campaign starts an election immediately, beginning with the pre-vote. It wakes a sleeping replica
// first. It starts none on a leader, on a core that has failed, on a node that is no voter, or on a
// node that may not campaign yet.
func (c *Core) Campaign() {
	c.Wake()
	if c.err == nil && c.role != Leader && c.electable() {
		c.campaign(byTimeout)
	}
}

// LeaderGone tells the core that peer has shut down on purpose. If peer was the leader, this node
// forgets that it has a leader. A follower grants no votes while it believes its leader to be
// alive, so forgetting the leader lets it vote again immediately. It also shortens its election
// timeout. The timeout stays random, because voters that campaign together split the vote.
func (c *Core) LeaderGone(peer wire.NodeID) {
	followsPeer := c.role == Follower && c.leader == peer && peer != wire.NoNode
	if c.err != nil || !followsPeer {
		return
	}
	c.becomeFollower(c.term, wire.NoNode)
	// The timeout was drawn as ElectionTicks plus a random part. Keep only the random part, plus
	// one tick.
	c.electionTimeout = 1 + c.electionTimeout - c.cfg.ElectionTicks
}

// campaign starts an election: with a pre-vote, unless the leader has ordered it.
func (c *Core) campaign(why campaignReason) {
	assert.That(c.role != Leader && c.electable(), "I13: campaign of a leader or of who may not")
	if why == byTransfer {
		c.becomeCandidate(why)
		return
	}
	c.setRole(PreCandidate, wire.NoNode)
	c.votes.tally.Grant(c.self)
	m := c.voteRequest(wire.MsgPreVote)
	m.Term = c.term + 1
	for _, n := range c.membership.AllVoters() {
		if n != c.self {
			m.To = n
			// A pre-vote promises nothing, so it need not wait for a write to the disk.
			c.sendAfter(m, withoutWrite)
		}
	}
	c.decideElection()
}

// becomeCandidate asks for votes in the next term. Until the new term and our own vote are on disk,
// the requests are held back, and our own vote does not count.
func (c *Core) becomeCandidate(why campaignReason) {
	c.setTermAndVote(c.term+1, c.self)
	c.setRole(Candidate, wire.NoNode)
	// Each write to the disk has a number, its token. The next write stores the term and the vote.
	// When Persisted reports that write as durable, it counts our own vote and clears ownVoteToken.
	c.votes.ownVoteToken = c.persist.issued + 1
	m := c.voteRequest(wire.MsgVote)
	if why == byTransfer {
		m.Context = transferContext
		c.transferElection = true
	}
	for _, n := range c.membership.AllVoters() {
		if n != c.self {
			m.To = n
			c.send(m)
		}
	}
}

// voteRequest returns a request for a vote or pre-vote, with our last entry and our commit index.
func (c *Core) voteRequest(t wire.MessageType) wire.Message {
	m := wire.Message{Type: t, Index: c.log.last(), LogTerm: c.log.lastTerm()}
	c.attachCommit(&m)
	return m
}

// countVote records a reply in the current election. Replies of earlier terms never get here, and
// those of non-voters never count.
func (c *Core) countVote(m wire.Message) error {
	// The reply also carries its sender's commit index, which may be ahead of ours.
	c.learnCommit(&m)
	if m.Refused() {
		c.votes.tally.Refuse(m.From)
	} else {
		c.votes.tally.Grant(m.From)
	}
	c.decideElection()
	return nil
}

// decideElection acts on the votes so far. A pre-candidate that has won becomes a candidate, a
// candidate that has won becomes the leader, and a loser becomes a follower.
func (c *Core) decideElection() {
	if c.votes.ownVoteToken != 0 {
		return // our own vote is not on disk, so no request has left and no answer can be real
	}
	// A rescue, which follows the permanent loss of a majority, has its own quorum (rescue.go).
	if c.rescue != nil {
		c.decideRescue()
		return
	}

	// During a change of membership, Outgoing has the former voters, and a winner needs a majority
	// of both sets. While the election is undecided, no case applies.
	switch c.votes.tally.Verdict(c.membership.Voters, c.membership.Outgoing) {
	case quorum.Won:
		switch {
		case !c.electable(): // we have learned meanwhile that we must not campaign
			c.setRole(Follower, wire.NoNode)
		case c.role == PreCandidate:
			c.becomeCandidate(byTimeout)
		case c.role == Candidate:
			c.becomeLeader()
		}
	case quorum.Lost:
		c.setRole(Follower, wire.NoNode)
	}
}
