package raft

import (
	"math"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// persistence tracks the writes in flight and the messages that wait for them.
//
// The core never waits for the disk. It hands each write to its host in a Ready, which is the
// core's output. Each write has a Token, a number that rises by one from write to write. The host
// later calls Persisted with that token. A message that claims something to be durable, such as a
// vote or an acknowledgement, is held until then. The hard state is the term, the vote and the
// commit index.
//
// Invariants, with their numbers in doc.go:
//   - done <= issued, and writes become durable in the order of their tokens (I15).
//   - A held message waits for a write in flight, or for the next one, which is issued+1 (I2).
type persistence struct {
	// issued is the token of the last write that was handed out, and done that of the last write
	// that is durable.
	issued, done Token
	// termOrVoteToken is the token of the last write that carried a change of term or vote.
	termOrVoteToken Token
	// termOrVoteDirty is true if the term or the vote has changed since that write.
	termOrVoteDirty bool
	// membership is true if the current membership has yet to be written. It causes no write of its
	// own, but goes with the next one.
	membership bool
	// commitRequested is true if the commit index is to be written even if there is nothing else to
	// write (see StoreCommit).
	commitRequested bool
	// stalledTicks counts the ticks for which writes have been in flight without one completing.
	stalledTicks int32
	// compactTo, if not 0, is the index up to which the next write is to drop the stored log
	// (CompactTo).
	compactTo wire.Index
	// held are the messages that may leave only after a write, oldest first.
	held []heldMessage
}

// heldMessage is a message that leaves when the write with token need is durable.
type heldMessage struct {
	need Token
	m    wire.Message
}

// hardStateToken returns the token of the write that makes the present term and vote durable. That
// write may be durable already, or not be handed out yet.
func (p *persistence) hardStateToken() Token {
	if p.termOrVoteDirty {
		return p.issued + 1
	}
	return p.termOrVoteToken
}

// hold keeps m back until the write with the token need is durable. If maxHeld messages are held
// already, it drops m. That is safe, because the network might have lost it too.
func (p *persistence) hold(m wire.Message, need Token) {
	assert.That(need > p.done && need <= p.issued+1, "I2: message held for a token that will not come")
	// Merge consecutive acknowledgements that wait for the same write.
	if n := len(p.held); n > 0 && p.held[n-1].need == need && extendsAck(&p.held[n-1].m, &m) {
		p.held[n-1].m.Index = max(p.held[n-1].m.Index, m.Index)
		return
	}
	if len(p.held) < maxHeld {
		p.held = append(p.held, heldMessage{need: need, m: m})
	}
}

// drop discards the held messages for which obsolete returns true.
func (p *persistence) drop(obsolete func(m *wire.Message) bool) {
	p.held = slices.DeleteFunc(p.held, func(h heldMessage) bool { return obsolete(&h.m) })
}

func (p *persistence) tick() {
	if p.done == p.issued {
		p.stalledTicks = 0
		return
	}
	p.stalledTicks = min(p.stalledTicks, math.MaxInt32-1) + 1
}

// setTermAndVote changes term and vote. It drops the held messages of older terms.
func (c *Core) setTermAndVote(term wire.Term, vote wire.NodeID) {
	assert.That(
		term > c.term || (term == c.term && c.vote == wire.NoNode),
		"I16: term falls or vote changes within a term",
	)
	if term > c.term {
		c.persist.drop(func(m *wire.Message) bool { return m.Term < term })
	}
	// A rescue restarts a group after the permanent loss of a majority, and raises the term by at
	// least rescueTermLeap (rescue.go). No ordinary election raises it by even half as much, so a
	// rise of that size shows a rescue.
	if term-c.term > rescueTermLeap/2 {
		c.forgetAnnouncedSnapshot()
	}
	c.term, c.vote = term, vote
	c.persist.termOrVoteDirty = true
}

func (c *Core) hardState() wire.HardState {
	return wire.HardState{Term: c.term, Vote: c.vote, Commit: c.commit}
}

// StoreCommit makes the next Ready store the commit index, which otherwise is stored only along
// with another write. It does not wake a sleeping replica.
func (c *Core) StoreCommit() { c.persist.commitRequested = true }

// diskHangs reports whether writes have been in flight for an election timeout without any becoming
// durable. Such a node gives up the leadership, and does not campaign.
func (c *Core) diskHangs() bool { return int(c.persist.stalledTicks) >= c.cfg.ElectionTicks }

// takeUpdate puts all that has to be written into rd, as one write with a new token. It does
// nothing if there is nothing to write. Every write includes the current commit index. So a node
// that restarts with a membership change in its log knows that the previous change is committed
// (change.go).
func (c *Core) takeUpdate(rd *Ready) {
	entries := c.log.unsaved()
	hardStateChanged := c.persist.termOrVoteDirty || c.persist.commitRequested
	logChanged := len(entries) > 0 || c.log.resetPending || c.persist.compactTo != 0
	if !hardStateChanged && !logChanged {
		return
	}

	c.persist.commitRequested = false
	c.persist.issued++
	t := c.persist.issued
	rd.Token = t
	rd.Update = wire.LogUpdate{
		Group:        c.group,
		SetHardState: true,
		HardState:    c.hardState(),
		Entries:      entries,
	}
	if c.log.resetPending {
		// A snapshot was installed, and the stored log is to begin after it.
		rd.Update.ResetTo = c.log.snapshotIndex
		rd.Update.ResetTerm = c.log.tailOffsetTerm
	}

	rd.Update.CompactTo = c.persist.compactTo
	c.persist.compactTo = 0
	if c.persist.membership {
		rd.Update.SetMembership = true
		rd.Update.Membership = c.membership
		c.persist.membership = false
	}
	if c.persist.termOrVoteDirty {
		c.persist.termOrVoteDirty = false
		c.persist.termOrVoteToken = t
	}
	c.log.issue(t)
}

// Persisted tells the core that the writes with the token t and all earlier tokens are durable, and
// visible in the LogReader. The messages that have waited for them leave with the next Ready. A
// candidate counts its vote for itself only from now on, and a leader likewise counts the written
// entries of its own log towards a commit. So does a follower that has an offer.
func (c *Core) Persisted(t Token) {
	assert.That(t <= c.persist.issued, "I15: a token is durable that was never handed out")
	if c.err != nil || t <= c.persist.done {
		return
	}
	c.persist.done, c.persist.stalledTicks = t, 0
	c.log.persisted(t)
	c.releaseHeld()
	// ownVoteToken is the write with a candidate's vote for itself, or 0 if no such write is
	// awaited.
	if c.votes.ownVoteToken != 0 && c.votes.ownVoteToken <= t {
		c.votes.ownVoteToken = 0
		c.votes.tally.Grant(c.self)
		c.decideElection()
	}
	if c.role == Leader {
		c.advanceCommit()
		c.advanceOffer()
	} else {
		c.commitOffered()
		c.finishForwardedReads(c.commit)
	}
	c.trimLog()
}

// releaseHeld queues the held messages whose write is now durable.
func (c *Core) releaseHeld() {
	done := c.persist.done
	kept := c.persist.held[:0]
	for i := range c.persist.held {
		h := &c.persist.held[i]
		if h.need > done {
			kept = append(kept, *h)
			continue
		}
		if h.m.IsAck() {
			assert.That(h.m.Index <= c.log.durable, "I8: acknowledgement of what is not durable")
		}
		c.out = appendMessage(c.out, h.m)
	}
	clear(c.persist.held[len(kept):])
	c.persist.held = kept
}

// trimLog frees memory. The newest entries of the log, its tail, are also kept in memory, and
// trimLog drops the oldest of them there. They stay on disk.
//
// It normally drops the entries that were handed out to be applied. If the tail exceeds
// maxTailBytes, it drops all durable ones. A leader even then keeps its uncommitted entries. It
// tracks their total size, and must subtract each entry's size when that commits
// (releaseUncommitted). An entry that is not durable is never dropped.
func (c *Core) trimLog() {
	upTo := c.apply.handedOut
	if c.log.bytes > maxTailBytes {
		upTo = c.log.durable
		if c.role == Leader {
			upTo = min(upTo, c.commit)
		}
	}
	c.log.release(min(max(upTo, c.apply.handedOut), c.log.durable))
}
