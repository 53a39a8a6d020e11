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
// So until the replica knows that the change which added it (Config.Since) is committed, it
// acknowledges, confirms reads and votes only for nodes whose commit index has reached that change.
// Such a node no longer counts the former member, and every leader of a later term holds the change
// too. docs/internals/adr/0006 has the full argument.

// mayPassForFormerMember reports whether another node might mistake this replica for the former
// member with its id.
func (c *Core) mayPassForFormerMember() bool { return c.commit < c.cfg.Since }

// mayVoteFor reports whether this replica may help the candidate that sent m.
func (c *Core) mayVoteFor(m *wire.Message) bool {
	return !c.mayPassForFormerMember() || m.Commit >= c.cfg.Since
}

// mayFollow reports whether this replica may help the current leader, which sent m. Once one leader
// has shown that the change at Config.Since is committed, every later leader holds it.
func (c *Core) mayFollow(m *wire.Message) bool {
	if c.mayPassForFormerMember() && m.Commit >= c.cfg.Since {
		c.leaderKnowsSince = true
	}
	return c.mayHelpLeader()
}

// mayHelpLeader is mayFollow without a new message: it goes by what leaders have shown so far.
func (c *Core) mayHelpLeader() bool { return c.leaderKnowsSince || !c.mayPassForFormerMember() }
