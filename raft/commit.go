package raft

import (
	"flotilla/internal/assert"
	"flotilla/raft/progress"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// advanceCommit commits what a majority of voters holds on disk, if the last of it is of this term (thesis
// section 3.6.2, figure 3.7). The leader counts itself by what is durable here, no more than any other (I9).
func (c *Core) advanceCommit() {
	held := func(f *progress.Follower) uint64 { return uint64(f.Match()) }
	if i := wire.Index(c.agreed(uint64(c.log.durable), held)); i > c.commit && i >= c.lead.start {
		c.setCommit(i)
		c.lead.dirty = true
	}
}

// agreed returns the highest mark that a majority of voters has reached, in a joint configuration a majority of
// either half: the leader's own mark is own, that of a follower what mark says.
func (c *Core) agreed(own uint64, mark func(*progress.Follower) uint64) uint64 {
	marks := c.lead.marks[:0]
	for _, half := range [...][]wire.NodeID{c.membership.Voters, c.membership.Outgoing} {
		for _, n := range half {
			if n == c.self {
				marks = append(marks, own)
				continue
			}
			f := c.lead.follower(n)
			assert.That(f != nil, "I9: a voter is missing among the followers")
			marks = append(marks, mark(f))
		}
	}
	c.lead.marks = marks
	voters := len(c.membership.Voters)
	return quorum.Joint(marks[:voters], marks[voters:])
}

// setCommit moves the commit index up to i (I5).
func (c *Core) setCommit(i wire.Index) {
	assert.That(i >= c.commit && i <= c.log.last(), "I5: commit index falls or passes the end of the log")
	if i == c.commit {
		return
	}
	if c.role == Leader {
		c.lead.settle(&c.log, c.commit, i)
	}
	c.commit = i
}

// tellCommit adds to a message of an election what we know to be committed: an index, and the term of its
// entry. A change of the membership takes effect when it is applied, so a node may be kept from campaigning, or
// from asking the right ones, only because it does not know that what it holds is committed; elections are the
// one thing that still works then (D43).
func (c *Core) tellCommit(m *wire.Message) {
	term, err := c.log.term(c.commit)
	if err != nil {
		return // advice only
	}
	m.Commit, m.HintTerm = c.commit, term
}

// learnCommit takes in what tellCommit told. It is safe whoever tells it: if our log holds an entry of that
// term at that index, the logs are equal up to there.
func (c *Core) learnCommit(m *wire.Message) {
	if c.role == Leader || m.Commit <= c.commit || m.HintTerm == 0 {
		return
	}
	if ok, err := c.log.matches(m.Commit, m.HintTerm); err == nil && ok {
		c.setCommit(m.Commit)
	}
}
