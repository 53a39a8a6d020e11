package raft

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/progress"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// advanceCommit raises the leader's commit index as far as is safe. The leader commits up to index
// i when both of these hold (invariant I9 in doc.go):
//
//   - A majority of voters has i on disk. The leader counts itself only by its durable log, and
//     learners do not count.
//   - The entry at i is of the leader's term. An entry of an earlier term can still be overwritten
//     although a majority holds it (Raft thesis, section 3.6.2, figure 3.7), so it is committed
//     only together with a later one.
//
// For example, if the three voters have the log on disk up to 9, 7 and 4, the commit index moves to
// 7, provided that the leader's term began at or before 7.
//
// It runs when a follower acknowledges entries, when a write of the leader's own becomes durable,
// and when the membership changes. Other nodes learn the result: in handleAppend, handleHeartbeat,
// commitReadIndex, learnCommit, or from a snapshot. Or they anticipate it, by an offer (offer.go).
func (c *Core) advanceCommit() {
	// A follower's Match is the last index that it is known to have on disk. termStart is the index
	// of the first entry of the leader's term.
	match := func(f *progress.Follower) uint64 { return uint64(f.Match()) }
	if i := wire.Index(c.quorumValue(uint64(c.log.durable), match)); i > c.commit && i >= c.lead.termStart {
		readsMayWait := c.offered > c.commit
		c.setCommit(i)
		if readsMayWait {
			c.confirmReads()
		}
		// Have the next call of Ready, which collects the outgoing messages, send the new commit
		// index to the followers.
		c.lead.sendPending = true
	}
}

// quorumValue returns the highest value that a majority of voters has reached. A value is a number
// such as a log index or a read round: own is the leader's, and valueOf returns a follower's.
//
// During a change of several voters, the configuration is joint: it has the new voters and the old
// (Outgoing) ones, which are its two halves. A majority of each half must then have reached
// the value. For example, if the new voters have 9, 7 and 4, and the old ones 9, 5 and 4, the
// majorities have reached 7 and 5, and the result is 5.
func (c *Core) quorumValue(own uint64, valueOf func(*progress.Follower) uint64) uint64 {
	// A rescue is the recovery of a group that has permanently lost its majority. During it, the
	// quorum is all surviving voters.
	if c.rescue != nil {
		return c.survivorsValue(own, valueOf)
	}
	// Collect the values of the voters, followed by those of the outgoing voters.
	values := c.lead.quorumScratch[:0]
	for _, half := range [...][]wire.NodeID{c.membership.Voters, c.membership.Outgoing} {
		for _, n := range half {
			if n == c.self {
				values = append(values, own)
				continue
			}
			f := c.lead.follower(n)
			assert.That(f != nil, "I9: a voter is missing among the followers")
			values = append(values, valueOf(f))
		}
	}
	c.lead.quorumScratch = values
	voters := len(c.membership.Voters)
	return quorum.Joint(values[:voters], values[voters:])
}

// setCommit moves the commit index up to i. It never falls (I5 in doc.go).
func (c *Core) setCommit(i wire.Index) {
	assert.That(i >= c.commit && i <= c.log.last(), "I5: commit index falls or passes the end of the log")
	if i == c.commit {
		return
	}
	if c.role == Leader {
		// A leader limits the total size of its uncommitted entries. Subtract the newly committed
		// ones from that total.
		c.lead.releaseUncommitted(&c.log, c.commit, i)
	}
	c.commit = i
}

// attachCommit adds our commit index and that entry's term to an election message. The receiver may
// hold a membership change in its log without knowing that it is committed. It then still uses the
// old membership, and may be unable to campaign, or ask the wrong voters. Without a leader, only
// election messages can tell it of the commit.
func (c *Core) attachCommit(m *wire.Message) {
	term, err := c.log.term(c.commit)
	if err != nil {
		return // the message is valid without the commit index
	}
	// In election messages, HintTerm is the term of the entry at Commit.
	m.Commit, m.HintTerm = c.commit, term
}

// learnCommit adopts the commit index sent by attachCommit. That is safe from any sender: if our
// log holds an entry of that term at that index, the logs are equal up to there.
func (c *Core) learnCommit(m *wire.Message) {
	carriesCommit := m.HintTerm != 0 // no entry has the term 0
	if c.role == Leader || !carriesCommit || m.Commit <= c.commit {
		return
	}
	if ok, err := c.log.matches(m.Commit, m.HintTerm); err == nil && ok {
		c.setCommit(m.Commit)
	}
}
