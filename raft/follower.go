package raft

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// This file handles the requests that a replica gets from a leader or a candidate: appends,
// heartbeats, votes and pre-votes. The following applies throughout:
//   - In an append, m.Index and m.LogTerm identify the entry before m.Entries. In a request for a
//     vote, they identify the candidate's last entry.
//   - c.verified is the index up to which our log is known to equal that of the current leader. The
//     leader's commit index is adopted only up to there.
//   - c.elapsed is the election timer, in ticks.
//   - A rebuilt replica has lost its disk, and was removed from the group and added again under the
//     same id. It has forgotten its votes and entries, so it helps only a leader or candidate that
//     knows of its return (mayFollow, mayVoteFor).
//   - A handler returns an error for a bad message. If our own log fails, it calls c.fail, which
//     stops the core.
//   - Labels such as I8 name the core's invariants, which the package comment lists.

// withoutWrite is the token for a message that waits for no write to the disk.
const withoutWrite Token = 0

// recordLeader records m's sender as the leader of the current term, and resets the election timer.
// A replica that knew no leader, such as a candidate, becomes the sender's follower.
func (c *Core) recordLeader(m *wire.Message) error {
	if c.leader == wire.NoNode {
		c.becomeFollower(c.term, m.From)
	}
	if c.leader != m.From {
		return diverged(m, ErrTwoLeaders, "another node leads this term")
	}
	c.elapsed = 0
	return nil
}

// handleAppend compares the leader's entries with our log, and appends the new ones. It
// acknowledges only the entries that it has compared or that are committed, and not the end of our
// log, because our log may go on with entries that the leader does not have (thesis section 3.5).
//
// For example, our log ends at 8 and is committed up to 4. The leader sends the entries 4 to 6:
//  1. skipCommitted drops entry 4 from the message.
//  2. The entry before the remaining ones, 4, matches ours. Otherwise rejectAppend would answer.
//  3. appendNew finds that we have 5 and 6 already. If our 6 had another term, it would replace
//     our entries 6 to 8 with the leader's 6.
//  4. We acknowledge 6, and not 8. Our commit index follows the leader's up to 6 at most.
func (c *Core) handleAppend(m wire.Message) error {
	if err := c.recordLeader(&m); err != nil {
		return err
	}
	if !c.mayFollow(&m) {
		// This replica was rebuilt, and the leader may mistake it for the former member with the
		// same id (rebuilt.go). Ignore the append. The leader tries again after every answer to a
		// heartbeat.
		return nil
	}

	// The Context of an append says how often the leader has removed this node in its term. The
	// replies repeat that number, so that the leader can ignore those of an earlier replica on
	// this node.
	c.removalCount = m.Context
	if err := c.skipCommitted(&m); err != nil {
		return err
	}

	match, err := c.log.matches(m.Index, m.LogTerm)
	if err != nil {
		c.fail(err)
		return nil
	}
	if !match {
		c.rejectAppend(m)
		return nil
	}

	if err := c.appendNew(m.Entries); err != nil {
		c.fail(err)
		return nil
	}

	// Our log is known to equal the leader's up to the last entry of this append.
	verified := m.Index + wire.Index(len(m.Entries))
	c.verified = max(c.verified, verified)
	c.setCommit(max(c.commit, min(m.Commit, verified)))
	// The answer to a read may have told us a higher commit index before its entries had arrived.
	c.commitReadIndex()
	c.acceptOffer(&m)
	c.finishForwardedReads(m.Commit)
	if m.IsCommitNotice() {
		// A commit notice is an append without entries, which only announces the commit index. It
		// needs no answer, because the earlier appends were acknowledged separately. If such an
		// acknowledgement was lost, the leader finds out through a heartbeat.
		return nil
	}
	c.acknowledge(m.From, verified)
	return nil
}

// skipCommitted removes from m the entries that are already committed here, so that m continues
// from our commit index. A current leader must hold the same entries (thesis section 3.6.3), unless
// a disk has lost data. To detect such a loss, skipCommitted compares the last of those entries
// with our log.
func (c *Core) skipCommitted(m *wire.Message) error {
	if m.Index > c.commit {
		return nil
	}
	skip := int(min(c.commit-m.Index, wire.Index(len(m.Entries))))
	at := m.Index + wire.Index(skip)
	theirTerm := m.LogTerm
	if skip > 0 {
		theirTerm = m.Entries[skip-1].Term
	}
	if c.contradicts(at, theirTerm) {
		// A deposed leader may still send entries that were replaced, and its message is merely
		// refused. The replicas have diverged only if the sender claims that its entry is
		// committed too.
		if m.Commit < at {
			return refuse(m, ErrMalformed, differsFromCommitted)
		}
		return diverged(m, ErrMalformed, differsFromCommitted)
	}

	term, err := c.log.term(c.commit)
	if err != nil {
		c.fail(err)
		return c.err
	}

	m.Index = c.commit
	m.LogTerm = term
	m.Entries = m.Entries[skip:]
	return nil
}

const differsFromCommitted = "differs from what is committed here"

// contradicts reports whether the log holds an entry at i whose term is not t.
func (c *Core) contradicts(i wire.Index, t wire.Term) bool {
	ours, err := c.log.term(i)
	return err == nil && ours != t
}

// appendNew appends the entries that our log lacks. At the first conflict it truncates the log.
func (c *Core) appendNew(entries []wire.Entry) error {
	known := 0
	for known < len(entries) && entries[known].Index <= c.log.last() {
		e := &entries[known]
		term, err := c.log.term(e.Index)
		if err != nil {
			return err
		}
		if term != e.Term {
			if err := c.truncate(e.Index); err != nil {
				return err
			}
			break
		}
		known++
	}

	if fresh := entries[known:]; len(fresh) > 0 {
		c.log.append(fresh)
		c.trackChanges(fresh)
	}
	return nil
}

// truncate removes the entries from i on. It also drops the acknowledgements of those entries that
// still wait for the disk, and forgets the membership changes among the entries.
func (c *Core) truncate(i wire.Index) error {
	assert.That(c.role != Leader, "I3: leader truncates its log")
	assert.That(i > c.commit, "I6: committed entries truncated")
	c.persist.drop(func(m *wire.Message) bool { return m.IsAck() && m.Index >= i })
	c.apply.forgetFrom(i)
	c.verified = min(c.verified, i-1)
	return c.log.truncate(i)
}

// acknowledge tells the leader that our log equals the leader's up to index i. The message is sent
// as soon as those entries are durable here (I8).
func (c *Core) acknowledge(leader wire.NodeID, i wire.Index) {
	// Tokens number the writes to the disk. Wait for the one that stores our term, and for the one
	// that stores entry i. That is the next write, issued+1, if no write has the entry yet.
	need := max(c.persist.hardStateToken(), c.log.tokenFor(i, c.persist.issued+1))
	m := newMessage(leader, wire.MsgAppendReply)
	m.Term, m.Index, m.Context = c.term, i, c.removalCount
	c.sendAfter(m, need)
}

// rejectAppend tells the leader that our log lacks the entry that precedes those of m. The reply
// has a hint of where to try next: our last entry whose term is at most that of the missing one.
// The leader searches its log the same way, so each round trip skips whole terms (thesis section
// 3.5, end).
func (c *Core) rejectAppend(m wire.Message) {
	hint, term, err := c.log.lastWithTermAtMost(c.commit, min(m.Index, c.log.last()), m.LogTerm)
	if err != nil {
		c.fail(err)
		return
	}
	reply := newMessage(m.From, wire.MsgAppendReply)
	reply.SetRefused(true)
	reply.Index = m.Index
	reply.Hint = hint
	reply.HintTerm = term
	reply.Context = c.removalCount
	c.send(reply)
}

// handleHeartbeat answers a heartbeat. It adopts the leader's commit index only as far as our log
// is known to match the leader's.
func (c *Core) handleHeartbeat(m wire.Message) error {
	if err := c.recordLeader(&m); err != nil {
		return err
	}
	c.setCommit(max(c.commit, min(m.Commit, c.verified)))
	c.finishForwardedReads(m.Commit)
	reply := newMessage(m.From, wire.MsgHeartbeatReply)
	reply.Index = c.commit
	reply.SetDeclinesLeadership(c.unfit)
	if c.mayFollow(&m) {
		// The Context of a heartbeat is the number of the leader's round for confirming reads.
		// Repeating it confirms that round. A rebuilt replica that may not help this leader yet
		// leaves it out (rebuilt.go).
		reply.Context = m.Context
	}
	if reply.Context != 0 {
		// A restart may have lowered the commit index, but the disk still has what was committed.
		reply.SetStored(max(c.commit, c.log.durable))
	}
	c.send(reply)
	return nil
}

// handleVote answers a vote request of the current term: one vote per term, for a log at least as
// up to date as ours (thesis section 3.6.1). The reply is held until the vote is on disk.
//
// Membership is not checked, so even a learner votes. Example: A and B commit the promotion of C,
// and A dies before C learns of it. B now needs C's vote, and C can learn of its promotion only
// from a leader.
func (c *Core) handleVote(m wire.Message) error {
	// Election messages also carry a commit index, since there may be no leader to tell it.
	// learnCommit takes the sender's, and attachCommit below adds ours to a refusal.
	c.learnCommit(&m)

	// We can repeat a vote for the same candidate, or give a first one if no leader of this term
	// is known.
	canVote := c.vote == m.From || (c.vote == wire.NoNode && c.leader == wire.NoNode)
	reply := newMessage(m.From, wire.MsgVoteReply)
	hasBestLog := c.log.upToDate(m.Index, m.LogTerm)
	if asksForRescue(&m) {
		// The rise of our term need not have shown this rescue, because an earlier one may have
		// taken us to a term close by.
		c.forgetAnnouncedSnapshot()
		hasBestLog = c.hasBestLogForRescue(&m)
	}
	// Besides Raft's rules, two more can refuse the vote. A rebuilt replica votes only for a
	// candidate that knows of its return (mayVoteFor). And a replica that is installing a snapshot
	// refuses a candidate that lacks the snapshot's entries (installsBeyond).
	reply.SetRefused(!canVote || !c.mayVoteFor(&m) || !hasBestLog || c.installsBeyond(&m))
	if reply.Refused() {
		c.attachCommit(&reply)
		c.send(reply)
		return nil
	}
	if c.vote == wire.NoNode {
		c.setTermAndVote(c.term, m.From)
	}
	if c.role == PreCandidate {
		c.setRole(Follower, wire.NoNode)
	}
	c.elapsed = 0
	c.send(reply)
	return nil
}

// stepPreVote answers whether we would vote for m's sender (thesis section 9.6). It changes neither
// term nor vote, so the reply does not wait for the disk. A node that hears a leader ignores
// requests for a higher term.
func (c *Core) stepPreVote(m wire.Message) error {
	reply := newMessage(m.From, wire.MsgPreVoteReply)
	if m.Term > c.term {
		if c.leaderAlive() {
			return nil
		}
		c.learnCommit(&m)
	}
	// After the loss of a leader, several nodes ask at the same time. The one that ranks higher
	// does not answer the others (succession.go).
	if c.outranks(&m) {
		return nil
	}
	// A reply that grants the pre-vote carries the term that was asked for. A refusal carries
	// our own.
	if m.Term > c.term && c.mayVoteFor(&m) && c.log.upToDate(m.Index, m.LogTerm) {
		reply.Term = m.Term
	} else {
		reply.Term = c.term
		reply.SetRefused(true)
		c.attachCommit(&reply)
	}
	c.sendAfter(reply, withoutWrite)
	return nil
}
