package raft

import (
	"cmp"
	"math/rand/v2"

	"flotilla/raft/wire"
)

// When the host learns that the leader's process has died, the followers need not wait for their timeouts. They expedite the
// election: each asks for pre-votes as soon as it is told. A follower that still hears the leader ignores that as always, so a
// host that is mistaken costs the group nothing but a round of messages.
//
// No random timeout keeps these candidates apart, so they give way to each other by rank: the better log first, then a draw that
// all make alike. Of two that ask each other, the lower grants and stops asking. The higher does not grant and asks again, because
// its first request may have come before the other was told.
//
// The expedited election ends with the next leader, or after half an election timeout. So a replica that ranks first and cannot
// win holds up no election that the timeouts would have brought. Safety depends on none of this.

// LeaderDied tells the core that the process of peer seems to have died. If peer was the leader, this node grants votes again and
// asks for pre-votes at once. If the leader is heard from after all, it is followed again.
func (c *Core) LeaderDied(peer wire.NodeID) {
	if c.err != nil || c.role != Follower || c.leader != peer || peer == wire.NoNode {
		return
	}
	var delay int
	if c.asleep || c.woken {
		delay = c.successionDelay()
	}
	c.becomeFollower(c.term, wire.NoNode)
	if c.electable() && !c.unfit {
		c.expediteTicks = uint8(min(c.cfg.ElectionTicks/2, maxExpediteTicks))
		c.campaign(byTimeout)
	}
	if delay > 0 {
		// Sleepers that are not told campaign in turn (PeerLost). A random timeout here would split their votes.
		c.electionTimeout = c.cfg.ElectionTicks + delay
	}
}

// tickExpedited repeats the requests of a candidate in an expedited election. They are easily lost just now: thousands of groups
// may send theirs at once, and the election in group 0 makes frames stale.
func (c *Core) tickExpedited() {
	if c.expediteTicks == 0 {
		return
	}
	if c.expediteTicks--; c.role == Follower || c.votes.ownVoteToken != 0 {
		return
	}
	for _, n := range c.membership.AllVoters() {
		if n != c.self {
			c.resendVoteRequest(n)
		}
	}
}

// resendVoteRequest repeats the request of a candidate or pre-candidate to n.
func (c *Core) resendVoteRequest(n wire.NodeID) {
	m := c.voteRequest(wire.MsgVote)
	if m.To = n; c.role == Candidate {
		c.send(m)
		return
	}
	m.Type, m.Term = wire.MsgPreVote, c.term+1
	c.sendAfter(m, 0)
}

// outranks decides between this replica and the sender of the pre-vote m, if both ask for the same term and this one's
// election is expedited. It reports whether this one goes first, in which case m gets no reply.
func (c *Core) outranks(m *wire.Message) (first bool) {
	if c.expediteTicks == 0 || c.role != PreCandidate || m.Term != c.term+1 || !c.membership.IsVoter(m.From) {
		return false
	}
	order := cmp.Or(cmp.Compare(c.log.lastTerm(), m.LogTerm), cmp.Compare(c.log.last(), m.Index), cmp.Compare(c.tieBreaker(c.self), c.tieBreaker(m.From)))
	if order > 0 && c.electable() {
		c.resendVoteRequest(m.From)
		return true
	}
	elapsed, timeout := c.elapsed, c.electionTimeout
	c.setRole(Follower, wire.NoNode)
	c.elapsed, c.electionTimeout = elapsed, timeout
	return false
}

// tieBreaker is the pseudo-random rank of node n in this group and term. It spreads the groups of a dead node over the others.
func (c *Core) tieBreaker(n wire.NodeID) uint64 {
	return rand.NewPCG(uint64(c.group)*0x9e3779b97f4a7c15+uint64(c.term), uint64(n)).Uint64()
}
