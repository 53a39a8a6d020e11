package raft

import (
	"cmp"
	"math/rand/v2"

	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// When the host learns that the leader's process has died (LeaderDied), or that its node has been
// silent for an election timeout (PeerLost), the followers need not wait for their random timeouts.
// They expedite the election: each asks for pre-votes as soon as it is told. A follower that still
// hears the leader ignores such a request as always, so a host that is mistaken costs the group
// nothing but a round of messages.
//
// No random timeout keeps these candidates apart, so they give way to each other by rank. The
// better log ranks higher. Between equal logs a pseudo-random number decides, which all replicas
// compute alike (tieBreaker).
//
// Suppose that A and B ask each other for a pre-vote, and A ranks higher. B grants A's request and
// stops asking. A does not answer B's request. It sends its own request to B again, because B may
// have ignored the first one while it still believed in the leader.
//
// With five voters, A and B can both get enough pre-votes from the others before they hear of each
// other. If they then split the vote, they start again at their next tick.
//
// The expedited election ends with the next leader, or after half an election timeout
// (c.expediteTicks counts that down). The ordinary timeouts are longer. So even if the replica that
// ranks first cannot win, it does not delay an ordinary election. Safety depends on none of this.

// LeaderDied tells the core that the process of peer seems to have died. If peer was the leader,
// this node grants votes again and asks for pre-votes immediately. If the leader is heard from
// after all, it is followed again.
func (c *Core) LeaderDied(peer wire.NodeID) { c.expedite(peer) }

// expedite begins an expedited election if the lost peer is the leader, and reports whether it has
// restarted the election timer.
//
// If this replica's own timeout has already expired, it is campaigning, and has forgotten who led.
// It then joins the expedited election after the loss of any voter, because it may be the only
// replica that can win.
func (c *Core) expedite(peer wire.NodeID) (restarted bool) {
	// A rescue, the recovery of a group that has lost its majority, has an election of its own.
	if c.err != nil || c.role == Leader || c.rescue != nil || peer == wire.NoNode {
		return false
	}
	lostLeader := c.role == Follower && c.leader == peer
	lostVoterInCampaign := c.role != Follower && c.membership.IsVoter(peer)
	if !lostLeader && !lostVoterInCampaign {
		return false
	}

	if lostLeader {
		// Forget the leader, which restarts the election timer.
		c.becomeFollower(c.term, wire.NoNode)
		restarted = true
	}
	// A replica that may not lead, or that avoids the leadership (unfit), does not campaign. Having
	// forgotten its leader, it will grant votes to the others.
	if !c.electable() || c.unfit {
		return restarted
	}

	c.expediteTicks = uint8(min(c.cfg.ElectionTicks/2, maxExpediteTicks))
	// A candidate does not start again, because its votes may be on their way.
	if c.role == Candidate {
		return false
	}
	c.campaign(byTimeout)
	return true
}

// tickExpedited repeats the requests of a candidate in an expedited election. They are easily lost
// just now, for two reasons. Thousands of groups may send theirs at the same time. And a new leader
// of group 0 raises the cluster's epoch, after which nodes refuse the messages that were sent under
// the old one.
func (c *Core) tickExpedited() {
	if c.expediteTicks == 0 {
		return
	}
	c.expediteTicks--
	// A follower has given way to another candidate, so it has nothing to repeat. A non-zero
	// ownVoteToken means that the candidate's own vote is not on disk yet, so it has sent no
	// requests that it could repeat.
	if c.role == Follower || c.votes.ownVoteToken != 0 {
		return
	}
	if c.voteIsSplit() && c.electable() {
		c.campaign(byTimeout)
		return
	}
	for _, n := range c.membership.AllVoters() {
		if n != c.self {
			c.resendVoteRequest(n)
		}
	}
}

// voteIsSplit reports whether this candidate's election has probably ended in a tie. That is so if
// some voter has refused its vote, and at most one voter, presumably the lost leader, has not
// answered. No rival can have a majority, because this candidate would then have had enough
// refusals to give up.
func (c *Core) voteIsSplit() bool {
	if c.role != Candidate || c.rescue != nil {
		return false
	}
	// Count the voters by their answer: Won is granted, Lost is refused, Open is none yet.
	var answers [quorum.Lost + 1]int
	voters := c.membership.AllVoters()
	for i := range voters {
		// The tally has no lookup for one voter. So ask for the result of an election in which only
		// this voter counts.
		answer := c.votes.tally.Verdict(voters[i:i+1], nil)
		answers[answer]++
	}
	return answers[quorum.Lost] > 0 && answers[quorum.Open] <= 1
}

// resendVoteRequest repeats the request of a candidate or pre-candidate to n.
func (c *Core) resendVoteRequest(n wire.NodeID) {
	m := c.voteRequest(wire.MsgVote)
	m.To = n
	if c.role == Candidate {
		c.send(m)
		return
	}
	// A pre-vote is for the next term. It waits for no write to the disk (token 0).
	m.Type, m.Term = wire.MsgPreVote, c.term+1
	c.sendAfter(m, 0)
}

// outranks decides which of two pre-candidates goes first: this replica, or the sender of the
// pre-vote request m. It applies only if this replica's election is expedited and both ask for the
// same term, and otherwise returns false.
//
// It returns true if this replica goes first, in which case m gets no reply. If the sender goes
// first, this replica becomes a follower.
func (c *Core) outranks(m *wire.Message) (goesFirst bool) {
	if c.expediteTicks == 0 || c.role != PreCandidate || m.Term != c.term+1 || !c.membership.IsVoter(m.From) {
		return false
	}
	// The first comparison that is not a tie decides.
	order := cmp.Or(
		cmp.Compare(c.log.lastTerm(), m.LogTerm),
		cmp.Compare(c.log.last(), m.Index),
		cmp.Compare(c.tieBreaker(c.self), c.tieBreaker(m.From)),
	)
	if order > 0 && c.electable() {
		c.resendVoteRequest(m.From)
		return true
	}
	// Give way, but keep the election timer running, which setRole would restart.
	elapsed, timeout := c.elapsed, c.electionTimeout
	c.setRole(Follower, wire.NoNode)
	c.elapsed, c.electionTimeout = elapsed, timeout
	return false
}

// tieBreaker returns the pseudo-random rank of node n in this group and term. The rank differs from
// group to group, so the leaderships of a dead node are spread over the other nodes. The
// multiplier, 2^64 divided by the golden ratio, gives neighboring group ids distant seeds.
func (c *Core) tieBreaker(n wire.NodeID) uint64 {
	return rand.NewPCG(uint64(c.group)*0x9e3779b97f4a7c15+uint64(c.term), uint64(n)).Uint64()
}
