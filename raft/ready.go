package raft

import "flotilla/raft/wire"

// Role is the part that a replica plays in its current term.
type Role uint8

// The roles. A learner is a Follower that is not a voter.
const (
	Follower Role = iota
	PreCandidate
	Candidate
	Leader
)

// String returns the role's name.
func (r Role) String() string {
	return [...]string{"follower", "pre-candidate", "candidate", "leader"}[r]
}

// Token identifies one Update that a core has handed out to be written to disk. Each token is
// greater than the one before. The zero Token means that there is nothing to write.
type Token uint64

// Read is the answer to one ReadIndex call.
type Read struct {
	// Context is the number that the caller has passed to ReadIndex to identify the read.
	Context uint64
	// Index is the read index, which is committed. The read is linearizable once the state machine
	// has applied it.
	Index wire.Index
	// Err, if not nil, is a *wire.Error that says why there is no Index: this replica is not the
	// leader, or it knows no leader. The read may be tried again.
	Err error
}

// Ready is everything that a core wants done. A core does no I/O, so its caller repeats
// these steps:
//
//  1. It gives the core its inputs, such as messages, proposals and ticks.
//  2. If HasReady is true, it calls Core.Ready. That fills a Ready, whose buffers the caller owns
//     and may reuse.
//  3. It sends Messages, starts to write Update to disk, and has the state machine apply Committed.
//  4. When the write is durable, it calls Persisted with Token.
//
// The core hands out each piece of work only once, and from then on regards it as under way. The
// caller need not wait for step 4 before the next Ready, so several tokens may be outstanding.
type Ready struct {
	// Messages may be sent immediately, before Update is written. A message that promises that
	// something is on disk, such as a vote, is held inside the core until Persisted.
	Messages []wire.Message

	// Token is not 0 if Update must be written to disk. The caller calls Persisted(Token) once the
	// write is durable.
	Token Token
	// Update is the data to write. The core has filled in its Group, and the Set flags that say
	// which of its fields apply. It stays valid until Persisted(Token).
	Update wire.LogUpdate

	// Committed are the next entries to apply. They are contiguous, and already durable on this
	// replica. When the caller meets an EntryChange, which changes the membership, it must call
	// Core.ApplyChange before it applies the following entries.
	Committed []wire.Entry

	// Reads are the answers to ReadIndex calls that have been completed since the last Ready.
	Reads []Read

	// NeedSnapshot lists followers whose next entry is compacted away (snapshot.go). While no
	// transfer is in progress, a responsive follower is listed again once per election timeout.
	NeedSnapshot []SnapshotNeed
	// Promotable are the learners that have caught up: their logs reach close to the leader's last
	// index, and they were heard within an election timeout.
	Promotable []wire.NodeID

	// Role, Term and Leader are the core's current role, term and leader. Leader is NoNode if the
	// core knows none.
	Role   Role
	Term   wire.Term
	Leader wire.NodeID
}

// HasReady reports whether Ready would hand out anything. It is cheap.
func (c *Core) HasReady() bool {
	switch {
	case len(c.reads.done) > 0, c.prevSoftState != c.soft():
		// Answers to reads, and changes of the soft state (role, term and leader), are handed out
		// even after the core has failed, which sets c.err.
		return true
	case c.err != nil:
		return false
	}
	// c.out holds the messages that wait to be sent.
	if len(c.out) > 0 || c.hasUpdate() || c.hasCommitted() {
		return true
	}
	// A leader may also have work of its own: entries to send, followers that need a
	// snapshot, reads to confirm, or a joint configuration to leave.
	return c.lead.sendPending || len(c.lead.snapshotNeeds) > 0 || c.shouldStartReadRound() || c.shouldLeaveJoint()
}

// hasUpdate reports whether there is something to write to disk that has not been handed out. That
// is a new term or vote, a commit index that is to be stored, a reset of the log to a snapshot, a
// compaction, or new entries.
func (c *Core) hasUpdate() bool {
	return c.persist.termOrVoteDirty ||
		c.persist.commitRequested ||
		c.log.resetPending ||
		c.persist.compactTo > 0 ||
		c.log.submitted < c.log.last()
}

// Ready fills rd with the core's pending work, reusing rd's slices. The core never modifies
// Update.Entries or the entries of messages afterwards. Committed is the caller's own copy.
func (c *Core) Ready(rd *Ready) {
	clear(rd.Messages)
	*rd = Ready{
		Messages:     rd.Messages[:0],
		Committed:    rd.Committed[:0],
		Reads:        rd.Reads[:0],
		NeedSnapshot: rd.NeedSnapshot[:0],
		Promotable:   rd.Promotable[:0],
	}
	if c.err == nil && c.role == Leader {
		// A leader puts off this work until Ready, so that everything since the last Ready shares
		// one round of messages.
		c.leaveJoint()
		c.startReadRound()
		c.replicate()
		c.takeFollowerNeeds(rd)
	}
	if c.err == nil {
		c.takeUpdate(rd)
		c.takeCommitted(rd)
	}

	rd.Messages = append(rd.Messages, c.out...)
	clear(c.out)
	c.out = c.out[:0]
	rd.Reads = append(rd.Reads, c.reads.done...)
	clear(c.reads.done)
	c.reads.done = c.reads.done[:0]
	rd.Role, rd.Term, rd.Leader = c.role, c.term, c.leader
	c.prevSoftState = c.soft()
}

func (c *Core) soft() softState { return softState{role: c.role, term: c.term, leader: c.leader} }

// takeFollowerNeeds hands out the followers that need a snapshot and the learners that may be
// promoted.
func (c *Core) takeFollowerNeeds(rd *Ready) {
	rd.NeedSnapshot = append(rd.NeedSnapshot, c.lead.snapshotNeeds...)
	c.lead.snapshotNeeds = c.lead.snapshotNeeds[:0]
	// List no learner as promotable while a change of the membership would be refused.
	// whyChangeMustWait returns "" if a change may be proposed.
	if len(c.membership.Learners) == 0 || c.membership.Joint() || c.whyChangeMustWait() != "" {
		return
	}
	for i := range c.lead.followers {
		if f := &c.lead.followers[i]; c.caughtUp(f) {
			rd.Promotable = append(rd.Promotable, f.Node())
		}
	}
}
