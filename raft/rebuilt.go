package raft

import "flotilla/raft/wire"

// A replica that is rebuilt under a former member's id has forgotten that member's votes, terms and
// entries. A node with an old membership still counts it as that member.
//
// Example: A leads {A, B, C} and freezes. B and C elect a new leader and commit entries. C is
// removed, wiped and added again. When A resumes, the old C would have told it of the higher term.
// The empty C would acknowledge A's entries instead, and A would commit them in place of the
// real ones.
//
// Config.Since is the index of the change of membership that added the rebuilt replica. Until the
// replica knows that this change is committed, it helps only nodes whose commit index has reached
// Since. To help a node is to acknowledge its entries, confirm its reads or vote for it. Such a
// node no longer counts the former member, and every leader of a later term holds the change too.
//
// In the example, if C was added again at index 20 and A's commit index is still 10, C does not
// acknowledge A's entries. internal/host/steward/DESIGN.md#automatic-membership has the full
// argument.

// mayPassForFormerMember reports whether another node might mistake this replica for the former
// member with its id.
func (c *Core) mayPassForFormerMember() bool { return c.commit < c.cfg.Since }

// mayVoteFor reports whether this replica may help the candidate that sent m.
func (c *Core) mayVoteFor(m *wire.Message) bool {
	return !c.mayPassForFormerMember() || m.Commit >= c.cfg.Since
}

// mayFollow reports whether this replica may help the current leader, which sent m. If m shows that
// the change at Config.Since is committed, mayFollow remembers that in leaderKnowsSince. Every
// later leader holds that change too, and so need not show it again.
func (c *Core) mayFollow(m *wire.Message) bool {
	if c.mayPassForFormerMember() && m.Commit >= c.cfg.Since {
		c.leaderKnowsSince = true
	}
	return c.mayHelpLeader()
}

// mayHelpLeader is mayFollow without a new message: it goes by what leaders have shown so far.
func (c *Core) mayHelpLeader() bool { return c.leaderKnowsSince || !c.mayPassForFormerMember() }
