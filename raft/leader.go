package raft

import (
	"cmp"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft/progress"
	"flotilla/raft/wire"
)

const (
	voter   = progress.Voter
	learner = progress.Learner
)

// leadership is the state that only a leader has. It is zero in other roles.
//
// A leader appends proposals to its log, and tracks how much of that log each follower holds. It
// does no I/O itself. The host, which is the code that drives the Core, calls Tick at regular
// intervals, and calls Ready to collect what must be written and sent. I1, I3 and I9 are invariants
// that the package comment lists, and "thesis" is Ongaro's dissertation on Raft.
type leadership struct {
	// recentCommit is the commit index of a short while ago, as the host last gave it to SetRecent
	// in this term. A learner that holds this index has caught up enough to be promoted.
	recentCommit wire.Index
	// termStart is the index of the empty entry that began the term. All entries from there on are
	// of this term.
	termStart wire.Index
	// toOffer is the index up to which the host has asked for an offer (offer.go).
	toOffer wire.Index
	// followers are all other members, sorted by node id.
	followers []progress.Follower
	// removed lists the followers removed in this term, once per removal. The number of times that
	// a node is in the list is stored in Follower.Life.
	// Appends and their replies carry that number. So if a node is removed and added again, a late
	// reply of its old replica is not credited to the new one.
	removed []wire.NodeID
	// uncommitted is the sum of sizes of the entries from termStart on that are not committed.
	uncommitted int
	// sinceHeartbeat counts the ticks since the last heartbeats were sent.
	sinceHeartbeat int32
	// sendPending is set if something may have to be sent to the followers. Nothing is sent until
	// the host calls Ready, so all proposals since the last Ready share one append.
	sendPending bool
	// snapshotNeeds lists the followers that need a snapshot, for the next Ready.NeedSnapshot.
	snapshotNeeds []SnapshotNeed
	// transfer is the leadership transfer in progress. Its target, to, is NoNode if there is none.
	transfer transfer

	quorumScratch []uint64 // reused by quorumValue
}

// end resets l when the leadership ends. It keeps only the scratch memory.
func (l *leadership) end() { *l = leadership{quorumScratch: l.quorumScratch} }

// follower returns the progress of the follower n, or nil if n is no follower.
func (l *leadership) follower(n wire.NodeID) *progress.Follower {
	for i := range l.followers {
		if l.followers[i].Node() == n {
			return &l.followers[i]
		}
	}
	return nil
}

// removals returns how often n was removed in this term.
func (l *leadership) removals(n wire.NodeID) (times uint64) {
	for _, m := range l.removed {
		if m == n {
			times++
		}
	}
	return times
}

// releaseUncommitted subtracts the sizes of the newly committed entries in (from, to] from
// uncommitted. These entries are still in memory, in log.tail, which begins after the index
// tailOffset.
func (l *leadership) releaseUncommitted(log *raftLog, from, to wire.Index) {
	for i := max(from+1, l.termStart); i <= to; i++ {
		l.uncommitted -= log.tail[i-log.tailOffset-1].Size()
	}
	assert.That(
		// Once the whole log is committed, the sum must be exactly 0.
		l.uncommitted >= 0 && (to < log.last() || l.uncommitted == 0),
		"I9: sizes of uncommitted entries do not add up",
	)
}

// becomeLeader makes this node, which has won an election, the leader, and appends an empty entry.
// Once that entry is committed, so is everything before it, and reads and membership changes may
// begin (thesis section 6.4).
func (c *Core) becomeLeader() {
	// ownVoteToken is 0 once the node's vote for itself is on disk.
	assert.That(c.role == Candidate && c.vote == c.self && c.votes.ownVoteToken == 0, "I1: leader without an election")
	c.setRole(Leader, c.self)
	c.lead.termStart = c.log.last() + 1
	c.syncFollowers()
	// A rescue forces an election in a group that has lost its quorum (rescue.go). Whoever starts
	// the rescue may supply an entry, rescue.firstEntryData. That entry is appended before any
	// other, so that nothing can be committed without it.
	if c.rescue != nil && len(c.rescue.firstEntryData) > 0 {
		c.appendAsLeader(wire.EntryData, c.rescue.firstEntryData)
	}
	c.appendAsLeader(wire.EntryEmpty, nil)
}

// syncFollowers updates the followers to match the membership. Remaining members keep their
// progress.
func (c *Core) syncFollowers() {
	limits := progress.Limits{MaxMessages: c.cfg.MaxInflightMessages, MaxBytes: c.cfg.MaxInflightBytes}
	c.lead.followers = slices.DeleteFunc(c.lead.followers, func(f progress.Follower) bool {
		gone := !c.membership.Contains(f.Node())
		if gone {
			c.lead.removed = append(c.lead.removed, f.Node())
		}
		return gone
	})
	for _, n := range c.membership.Members() {
		kind := learner
		if c.membership.IsVoter(n) {
			kind = voter
		}
		if f := c.lead.follower(n); f != nil {
			f.SetKind(kind)
		} else if n != c.self {
			f := progress.New(n, kind, max(c.log.last()+1, c.lead.termStart), limits)
			f.SetLife(c.lead.removals(n)) // Life is the count of its removals
			c.lead.followers = append(c.lead.followers, f)
		}
	}

	slices.SortFunc(c.lead.followers, func(a, b progress.Follower) int {
		return cmp.Compare(a.Node(), b.Node())
	})
	c.lead.sendPending = true
}

// appendAsLeader appends an entry of this term to the leader's log (I3).
func (c *Core) appendAsLeader(kind wire.EntryKind, data []byte) wire.Index {
	assert.That(c.role == Leader, "I3: entry of a term this node does not lead")
	e := wire.Entry{Term: c.term, Index: c.log.last() + 1, Kind: kind, Data: data}
	c.log.appendOne(e)
	c.lead.uncommitted += e.Size()
	c.lead.sendPending = true
	return e.Index
}

// Propose appends data to the leader's log and returns the entry's index and term. The proposal is
// committed if and only if Ready.Committed later holds an entry of that term at that index. The
// caller must not modify data afterwards.
//
// An error is a *wire.Error, and means that the proposal has no effect. Its code is CodeNotLeader
// (with the leader to ask), CodeNoLeader, CodeOverloaded, CodeTooLarge or CodeQuarantined.
func (c *Core) Propose(data []byte) (wire.Index, wire.Term, error) {
	if err := c.checkCanPropose(); err != nil {
		return 0, 0, err
	}
	if len(data) > wire.MaxEntryData {
		return 0, 0, c.deny(wire.CodeTooLarge, "proposal exceeds the size limit of an entry")
	}
	e := wire.Entry{Data: data}
	// While nothing is uncommitted, accept a proposal even if it alone exceeds the limit.
	if u := c.lead.uncommitted; u > 0 && u+e.Size() > c.cfg.MaxUncommittedBytes {
		return 0, 0, c.deny(wire.CodeOverloaded, "too much is waiting to be committed")
	}
	return c.appendAsLeader(wire.EntryData, data), c.term, nil
}

// ProposeEmpty appends an empty entry. It serves to make the current commit index durable: the
// appends that carry the entry also carry that index, so once the entry is committed, a majority
// has the index on disk. The errors are those of Propose.
func (c *Core) ProposeEmpty() (wire.Index, wire.Term, error) {
	if err := c.checkCanPropose(); err != nil {
		return 0, 0, err
	}
	return c.appendAsLeader(wire.EntryEmpty, nil), c.term, nil
}

// checkCanPropose returns an error if the core cannot accept a proposal now. It also wakes the
// core, if the group was idle and has fallen asleep.
func (c *Core) checkCanPropose() error {
	c.Wake()
	switch {
	case c.err != nil:
		return &wire.Error{Code: wire.CodeQuarantined, Group: c.group, Cause: c.err}
	case c.role != Leader:
		return c.notLeader()
	case c.lead.transfer.to != wire.NoNode:
		return c.deny(wire.CodeNoLeader, "leadership is being handed over")
	}
	return nil
}

func (c *Core) deny(code wire.Code, detail string) *wire.Error {
	return &wire.Error{Code: code, Group: c.group, Detail: detail}
}

// notLeader returns the error for a request that only a leader can serve.
func (c *Core) notLeader() *wire.Error {
	if c.leader == wire.NoNode || c.leader == c.self {
		return &wire.Error{Code: wire.CodeNoLeader, Group: c.group}
	}
	return &wire.Error{Code: wire.CodeNotLeader, Group: c.group, Leader: c.leader}
}

// handleSecondLeader handles a message from another node that claims to lead the term that this
// node leads. Raft's elections rule that out, so the message is reported as a divergence.
func (c *Core) handleSecondLeader(m wire.Message) error {
	return diverged(&m, ErrTwoLeaders, "this node leads it")
}

// tickLeader is Tick for a leader.
func (c *Core) tickLeader() {
	for i := range c.lead.followers {
		c.lead.followers[i].Tick()
	}
	// Step down in two cases. A leader that hears from no majority may have been replaced (thesis
	// section 6.2). And a leader whose disk hangs cannot serve.
	if !c.quorumActive() || c.diskHangs() {
		c.becomeFollower(c.term, wire.NoNode)
		return
	}

	c.tickTransfer()
	if c.elapsed >= c.cfg.ElectionTicks {
		c.elapsed = 0
		// Once per election timeout, remind the host of the followers that need a snapshot.
		c.repeatSnapshotNeeds()
	}

	c.lead.sinceHeartbeat++
	if int(c.lead.sinceHeartbeat) >= c.cfg.HeartbeatTicks {
		c.sendHeartbeats()
	}
}

// quorumActive reports whether a majority of voters was heard within an election timeout.
func (c *Core) quorumActive() bool {
	// quorumValue takes this node's value, and a function for the value of each follower. It
	// returns the highest value that a majority has reached. Count an active node, such as this
	// one, as 1 and a silent node as 0. The result is then 1 if a majority is active.
	active := func(f *progress.Follower) uint64 {
		if !c.isInactive(f) {
			return 1
		}
		return 0
	}
	return c.quorumValue(1, active) == 1
}

// sendHeartbeats sends each follower a heartbeat. It has the number of the latest read round (see
// handleHeartbeatReply), and the commit index. That index is capped at Match, the last entry that
// the follower is known to hold.
func (c *Core) sendHeartbeats() {
	c.lead.sinceHeartbeat = 0
	for i := range c.lead.followers {
		f := &c.lead.followers[i]
		m := newMessage(f.Node(), wire.MsgHeartbeat)
		m.Commit = min(f.Match(), c.commit)
		m.Context = c.reads.round
		c.send(m)
	}
}

// handleHeartbeatReply handles a heartbeat reply, which may confirm reads, reveal lost appends or
// show that the follower's commit index lags.
//
// m.Index is the follower's commit index. m.Context is the read round that the follower answers. To
// serve a linearizable read, the leader begins a new numbered round of heartbeats, and waits until
// a majority has answered that round (read.go).
func (c *Core) handleHeartbeatReply(m wire.Message) error {
	f := c.lead.follower(m.From)
	if f == nil {
		return nil
	}
	if m.Context > c.reads.round {
		return refuse(&m, ErrMalformed, "answers a read round that was never started")
	}

	f.Heard()
	c.recordReadRound(f, m.Context, m.Stored())
	f.Regards(m.Index) // records the follower's commit index
	c.confirmReads()
	c.recordFitness(f, m.DeclinesLeadership())

	// If a snapshot is being sent to the follower, its commit index may show that the snapshot has
	// arrived.
	if f.State() == progress.Snapshot && m.Index <= c.commit {
		c.leaveSnapshot(f, m.Index)
		return nil
	}

	// Alive records the reply. It reports whether appends are in flight and none was acknowledged
	// since the last reply, so that they may be lost.
	stalled := f.Alive()
	// The follower has missed a commit index if its own is below the last one sent to it (Told),
	// although it holds those entries (Match).
	behind := f.State() == progress.Replicate && m.Index < min(f.Told(), f.Match())
	// An append without entries serves both cases. It carries the commit index, and its reply shows
	// whether appends were lost.
	if stalled || behind {
		c.sendEmpty(f)
	}
	c.lead.sendPending = true
	return nil
}

// recordReadRound records that f has answered the given read round, with stored on its disk.
func (c *Core) recordReadRound(f *progress.Follower, round uint64, stored wire.Index) {
	if round > f.Round() {
		// This is the follower's first answer to this round. The follower is Late if a majority has
		// already answered without it. Core.Spare treats heartbeats to late followers as probably
		// not needed.
		answeredByMajority := c.quorumValue(round, (*progress.Follower).Round)
		f.Late = round <= answeredByMajority
	}
	f.AnsweredRound(round, stored)
}

// recordFitness records whether f declines to lead. Such a follower will not campaign, so a
// transfer of the leadership to it is given up. The exception is that this leader is unfit too: the
// follower then campaigns all the same.
func (c *Core) recordFitness(f *progress.Follower, declines bool) {
	f.Unfit = declines
	if declines && c.lead.transfer.to == f.Node() && !c.unfit {
		c.lead.transfer = transfer{}
	}
}
