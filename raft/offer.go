package raft

import (
	"flotilla/raft/progress"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// Among two or three voters, the leader and any follower are a quorum. So a follower can commit an
// entry by itself, once it knows that the entry is on the leader's disk and on its own. The leader
// sends the last index on its disk as an offer. The follower then commits a round trip before the
// leader could tell it to:
//
//  1. Follower B forwards a command. Leader A appends it at 21, and its host calls Offer.
//  2. A sends the entry to B and C, and writes it. When the write is durable, A offers 21.
//  3. B has written the entry too, and commits it. Its host applies it, and answers the client.
//  4. B's acknowledgement reaches A, which commits 21 as usual.
//
// Between steps 3 and 4, a client knows of a write that the leader has not committed. So whoever
// needs all that clients may know must go by CommitBound, and not by the leader's commit index.
//
// THESIS.md#a-follower-commits-by-itself has the argument for safety.

// Offer asks the leader to offer the entries that its log has now, as soon as they are on its disk.
// The host calls it after proposing a command for which a follower waits. It does nothing in other
// roles. All members must understand offers, because one that does not would take a read index for
// a commit index.
func (c *Core) Offer() {
	if c.err == nil && c.role == Leader {
		c.lead.toOffer = c.log.last()
		c.advanceOffer()
	}
}

// advanceOffer raises the leader's offer to what its host has asked for, if that is on its disk.
func (c *Core) advanceOffer() {
	i := min(c.lead.toOffer, c.log.durable)
	if i > c.CommitBound() && c.mayOffer() {
		c.offered = i
		c.lead.sendPending = true
	}
}

// mayOffer reports whether the leader may make an offer now. An offer cannot be taken back, and a
// follower may use it at any later time in this term (I23).
func (c *Core) mayOffer() bool {
	anyPairIsQuorum := quorum.Size(len(c.membership.Voters)) == 2 && !c.membership.Joint() && c.rescue == nil
	// A change may be proposed only when an entry of this term is committed, and no other change is
	// in the log. Then every uncommitted entry is of this term, and belongs to this membership.
	isSettled := c.whyChangeMustWait() == ""
	// Clients that no longer wait for the leader's machine could bury it in commands.
	machineKeepsUp := len(c.apply.batches) <= maxBatchesForOffer
	return anyPairIsQuorum && isSettled && machineKeepsUp
}

// CommitBound returns, on a leader, the highest index that any replica may have committed in this
// term. If an entry of this term is committed and the leader still leads, no client knows of a
// later entry. The entries beyond the commit index may yet be lost, if no follower has them.
//
// On other replicas it returns the commit index.
func (c *Core) CommitBound() wire.Index {
	if c.role != Leader {
		return c.commit
	}
	return max(c.commit, c.offered)
}

// Offered returns the highest offer that this replica has made or received in its present term and
// role, or 0.
func (c *Core) Offered() wire.Index { return c.offered }

// offerFor returns the offer that messages to f carry, or 0 if the commit index says as much. A
// learner gets none, because its disk does not count. Nor does a silent voter, because reads would
// then have to wait for its answer (isOfferUnused).
func (c *Core) offerFor(f *progress.Follower) wire.Index {
	if f == nil || f.Kind() != voter || c.isInactive(f) || c.offered <= c.commit {
		return 0
	}
	return c.offered
}

// attachOffer adds the offer to m, a message for f.
func (c *Core) attachOffer(f *progress.Follower, m *wire.Message) {
	m.SetOffer(c.offerFor(f))
	f.SentOffer(m.Offer())
}

// isOfferUnused reports whether no follower had committed beyond the leader's commit index when the
// given read round began. Each follower that was offered more must have answered that round without
// having more on its disk.
func (c *Core) isOfferUnused(round uint64) bool {
	for i := range c.lead.followers {
		if c.lead.followers[i].MayHaveUsedOffer(c.commit, round) {
			return false
		}
	}
	return true
}

// committableBy returns the index up to which an append lets f commit the entries that it has.
func (c *Core) committableBy(f *progress.Follower) wire.Index { return max(c.commit, c.offerFor(f)) }

// acceptOffer records the offer in m, a message of the present leader, and commits what it can.
func (c *Core) acceptOffer(m *wire.Message) {
	c.offered = max(c.offered, m.Offer())
	c.commitOffered()
}

// commitOffered commits the offered entries that are on this follower's disk.
func (c *Core) commitOffered() {
	c.setCommit(max(c.commit, min(c.offered, c.verified, c.log.durable)))
}
