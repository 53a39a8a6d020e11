package raft

import (
	"slices"

	"flotilla/raft/progress"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// A rescue gives a leader to a group that has permanently lost its majority. The survivors are the
// replicas that are left, voters and learners alike. For one term, one of them uses the set of all
// survivors as its quorum, in place of a majority:
//
//  1. It campaigns (Rescue), and wins only if every survivor votes for it (decideRescue).
//  2. As leader, it commits an entry once every survivor has it (survivorsValue).
//  3. It commits ordinary changes of the membership that remove the lost voters (tickRescue).
//  4. Then it goes back to majorities.
//
// The other replicas follow the usual rules, except in how they compare logs (hasBestLogForRescue).
// Nothing about the rescue is stored.
//
// This quorum overlaps every majority that has a survivor in it. So Raft's invariants hold among
// the survivors: the winner has every entry that a survivor knows to be committed in an earlier
// term, and two rescues cannot both win one term. Entries that no survivor holds are lost, even if
// they were committed. The caller must ensure that no message from a lost node is ever accepted
// again (internal/host/recovery/DESIGN.md#recovering-group-0).

// rescue is the state of the candidate or leader of a rescue. The rescue ends if the replica takes
// any other role.
type rescue struct {
	survivors []wire.NodeID
	// firstEntryData is the data of the entry that begins the term. It may be empty.
	firstEntryData []byte
}

// Rescue makes this replica campaign once, with all survivors as its quorum. The survivors must
// include this node. Each of them must durably refuse the messages of all members that are not
// survivors. If this replica wins, its term begins with an entry that has first as its data. If
// first is empty, the term begins with the usual empty entry.
//
// Rescue does nothing if this replica hears a leader or is in the same rescue already, or while it
// cannot be sure of its log and its membership. So repeat the call until the membership has shrunk
// so far that the survivors are a majority. The caller must not modify the arguments afterwards.
func (c *Core) Rescue(survivors []wire.NodeID, first []byte) {
	c.Wake()
	termCanLeap := c.term < wire.MaxNumber-rescueTermLeap-rescueTermSpread
	if c.err != nil || !slices.Contains(survivors, c.self) || !termCanLeap {
		return
	}
	if c.rescue != nil && slices.Equal(c.rescue.survivors, survivors) {
		return // the same rescue is in progress
	}
	hearsOtherLeader := c.role != Leader && c.leaderAlive()
	if hearsOtherLeader || !c.mayRescue() {
		return // the caller tries again
	}
	c.campaignForRescue(survivors, first)
}

// campaignForRescue makes this replica the candidate of a rescue, and asks the survivors for votes.
func (c *Core) campaignForRescue(survivors []wire.NodeID, first []byte) {
	// Raise the term by a lot. The lost nodes may have written entries in the next terms, and one
	// index and term must never name two different entries. They may also have begun a rescue of
	// which no survivor has heard. With the same leap, both rescues would use the same terms, so a
	// random amount is added.
	leap := rescueTermLeap + wire.Term(c.rng.Uint64()%rescueTermSpread)
	c.setTermAndVote(c.term+leap, c.self)
	c.setRole(Candidate, wire.NoNode)
	c.rescue = &rescue{survivors: survivors, firstEntryData: first}
	// This replica's own vote counts only once it is durable. Writes to the disk are numbered by
	// tokens, and the next one will store the vote.
	c.votes.ownVoteToken = c.persist.issued + 1

	m := c.voteRequest(wire.MsgVote)
	// Mark the request as a transfer of the leadership does. A survivor then answers it even if it
	// hears a leader.
	m.Context = transferContext
	for _, n := range survivors {
		if n != c.self {
			m.To = n
			c.send(m)
		}
	}
}

// mayRescue reports whether this replica is able to lead a rescue: its disk works, it has applied
// every committed change of the membership, and it is not installing a snapshot. Unlike the
// candidate of an ordinary election (electable), it need not be a voter.
func (c *Core) mayRescue() bool {
	return !(c.diskHangs() || c.unappliedChange() || c.install.active)
}

// asksForRescue reports whether the vote request m is that of a rescue. Only such a request is
// marked like a transfer, and has a term that far beyond its sender's last entry.
func asksForRescue(m *wire.Message) bool {
	return m.Context == transferContext && m.Term >= m.LogTerm+rescueTermLeap
}

// forgetAnnouncedSnapshot is called on learning of a rescue. A snapshot that an earlier leader has
// announced may have entries that the rescue gives up, so it must not be installed afterwards.
func (c *Core) forgetAnnouncedSnapshot() { c.install.announced = 0 }

// hasBestLogForRescue reports whether the candidate that sent m may replace this replica's log. The
// caller has already learned the commit index in m, if this log has that entry.
//
// Raft takes the log with the later last term for the better one. That keeps committed entries only
// because a majority must agree, and a rescue has none. For example:
//
//	A  1@1 2@1 3@3   has committed all of these in term 3, and is lost
//	B  1@1 2@1       was catching up, and has applied entry 2
//	C  1@1 2@2       has led term 2, and was deposed
//
// C's log ends in the later term, but it lacks an entry that B has applied. So commit indexes come
// first. B refuses C, because C cannot show that it has entry 2. The refusal tells C that entry, so
// a C that has it wins at its next attempt. C votes for B, because B shows a committed entry that C
// lacks. Nothing that C has beyond B's log can then have been committed.
func (c *Core) hasBestLogForRescue(m *wire.Message) bool {
	if m.Commit < c.commit && m.LogTerm > c.log.lastTerm() {
		return false
	}
	if m.Commit > c.commit && m.HintTerm != 0 {
		if inLog, err := c.log.matches(m.Commit, m.HintTerm); err == nil && !inLog {
			return true
		}
	}
	return c.log.upToDate(m.Index, m.LogTerm)
}

// installsBeyond reports whether a snapshot that is being installed here may have entries that the
// sender of the vote request m lacks. In an ordinary election a majority would refuse that
// candidate. In a rescue this replica may be the only one that knows of those entries, so it
// must refuse. As in hasBestLogForRescue, a later last term then proves nothing.
func (c *Core) installsBeyond(m *wire.Message) bool {
	s := c.install.snap
	if s != nil && asksForRescue(m) && m.LogTerm > s.Term && m.Commit < s.Index {
		return true
	}
	return s != nil && (m.LogTerm < s.Term || m.Index < s.Index)
}

// decideRescue counts the votes of a rescue, which needs those of all survivors. One refusal loses
// the election, because that survivor may have a longer log.
func (c *Core) decideRescue() {
	won := true
	for i := range c.rescue.survivors {
		// Get this survivor's answer, by tallying an election in which it is the only voter. nil
		// says that there is no second set of voters, as there would be in a joint membership.
		switch c.votes.tally.Verdict(c.rescue.survivors[i:i+1], nil) {
		case quorum.Won:
			// This survivor has granted its vote.
		case quorum.Lost:
			c.setRole(Follower, wire.NoNode)
			return
		default:
			// This survivor has not answered yet.
			won = false
		}
	}
	if won && c.mayRescue() {
		c.becomeLeader()
	}
}

// survivorsValue returns the highest value, such as a log index, that all survivors have reached.
// In a rescue it takes the place of quorumValue, which does the same for a majority. own is the
// leader's value, and valueOf returns a follower's. A survivor that is not a member is left out,
// because it gets no entries and is in no majority either.
func (c *Core) survivorsValue(own uint64, valueOf func(*progress.Follower) uint64) uint64 {
	for _, n := range c.rescue.survivors {
		if f := c.lead.follower(n); f != nil {
			own = min(own, valueOf(f))
		}
	}
	return own
}

// duringRescue is the reason with which the leader of a rescue refuses membership changes and
// transfers.
const duringRescue = "the group is being recovered: try again"

// tickRescue gives up an election that takes too long, and has the leader of a rescue take its
// next step.
func (c *Core) tickRescue() {
	switch {
	case c.rescue == nil:
		// No rescue is in progress.
	case c.role != Leader:
		if c.elapsed >= c.electionTimeout {
			c.setRole(Follower, wire.NoNode)
		}
	case c.membership.Joint(), c.whyChangeMustWait() != "":
		// The previous change of the membership has not taken effect yet.
	default:
		if set := c.rescueChanges(); len(set.Changes) > 0 {
			c.appendChange(&set)
		} else {
			// Only survivors vote, so ordinary majorities work again.
			c.rescue = nil
		}
	}
}

// rescueChanges returns the membership changes that the rescue has yet to make:
//   - This node is promoted, if it is a learner.
//   - The lost voters are removed.
//   - Surviving learners are promoted until there are rescueVoters voters.
//
// It returns at most wire.MaxChanges of them. A later call returns the rest.
func (c *Core) rescueChanges() (set wire.ChangeSet) {
	add := func(kind wire.ChangeKind, n wire.NodeID) {
		if len(set.Changes) < wire.MaxChanges {
			set.Changes = append(set.Changes, wire.Change{Kind: kind, Node: n})
		}
	}
	voters := len(c.membership.Voters)
	if !slices.Contains(c.membership.Voters, c.self) {
		add(wire.ChangePromote, c.self)
		voters++
	}

	for _, n := range c.membership.Voters {
		if !slices.Contains(c.rescue.survivors, n) {
			add(wire.ChangeRemove, n)
			voters--
		}
	}

	// Promoting a surviving learner is safe, because it has caught up: the term's first entry is
	// committed by now, which has needed all survivors.
	for _, n := range c.membership.Learners {
		if voters < rescueVoters && n != c.self && slices.Contains(c.rescue.survivors, n) {
			add(wire.ChangePromote, n)
			voters++
		}
	}
	return set
}
