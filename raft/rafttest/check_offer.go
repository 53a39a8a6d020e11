package rafttest

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// The checkers in this file are about followers that commit by themselves (raft/offer.go).
// legalOffer judges what a leader promises. followerCommit judges the outcome by the disks alone,
// whatever was promised.

// legalOffer checks each offer that is sent. The receiver may commit any offered entry at any later
// time, so each of them must be safe to commit as soon as the receiver has it on disk.
func legalOffer(m *Model, e *Event) error {
	msg := &e.Message
	if e.Kind != EventSend || offerIn(msg) == 0 {
		return nil
	}
	r, offer := m.Replica(e.Node), msg.Offer()
	if offer > r.Durable.Last() || r.Durable.At(offer) != r.View.At(offer) {
		return fmt.Errorf("%s offers %d, which is not on its disk", e.Node, offer)
	}
	for i := r.Now.Commit + 1; i <= offer; i++ {
		if t := r.View.At(i).Term; t != msg.Term {
			return fmt.Errorf("%s offers the uncommitted entry %d of term %d in term %d", e.Node, i, t, msg.Term)
		}
	}
	if i := lastChange(r.View[:offer]); i > r.Membership.Index {
		return fmt.Errorf("%s offers %d, and change %d is not in effect", e.Node, offer, i)
	}
	if !r.Membership.IsVoter(msg.To) || !isQuorum(&r.Membership, []wire.NodeID{e.Node, msg.To}) {
		return fmt.Errorf("%s offers %d to %s, and the two are no quorum of %s",
			e.Node, offer, msg.To, FormatMembership(&r.Membership))
	}
	return nil
}

// offerIn returns the offer in msg, or 0 if it has none or its type cannot carry one.
func offerIn(msg *wire.Message) wire.Index {
	if msg.Type != wire.MsgAppend && msg.Type != wire.MsgReadIndexReply {
		return 0
	}
	return msg.Offer()
}

// lastChange returns the index of the last change of the membership in l, or 0.
func lastChange(l Log) wire.Index {
	i := l.Last()
	for i > 0 && l.At(i).Kind != wire.EntryChange {
		i--
	}
	return i
}

// followerCommit checks a replica that does not lead, and is the first to commit an entry. As for a
// leader (commitQuorum, commitTerm), the entry must be of the replica's term, and on the disks of a
// quorum. The replica's own disk must be among those. Only a leader may be the first to commit a
// change of the membership.
type followerCommit struct {
	// memberships has every membership that any replica has had, by its index. The quorum is that
	// of the last committed change, which the follower itself may not have applied yet.
	memberships map[wire.Index]wire.Membership
	// led has each leader with its term. A transcript may make up the messages of a leader that
	// never was. Its follower cannot know that, and is not judged.
	led map[ballot]bool
}

func newFollowerCommit() *followerCommit {
	return &followerCommit{memberships: map[wire.Index]wire.Membership{}, led: map[ballot]bool{}}
}

// observe records memberships and leaders, and judges a commit.
func (c *followerCommit) observe(m *Model, e *Event) error {
	switch {
	case e.Kind == eventDiscard:
		maps.DeleteFunc(c.memberships, func(i wire.Index, _ wire.Membership) bool { return i > e.Index })
	case e.Kind == EventStart, e.Kind == EventState, e.Kind == EventMembership && e.Err == nil:
		c.memberships[e.Membership.Index] = e.Membership
	}
	if becameLeader(m, e) {
		c.led[ballot{e.Node, e.Term}] = true
	}
	if e.Kind != EventState || m.NewlyCommitted == 0 || leaderAdvancedCommit(m, e) {
		return nil
	}
	if e.Leader != wire.NoNode && !c.led[ballot{e.Leader, e.Term}] {
		return nil
	}
	if err := c.check(m, m.Replica(e.Node)); err != nil {
		return fmt.Errorf("%s is the first to commit %d, %w", e.Node, m.MaxCommit(), err)
	}
	return nil
}

// check returns why r must not have committed the last of the committed entries, or nil.
func (c *followerCommit) check(m *Model, r *Replica) error {
	i := m.MaxCommit()
	mark := m.Committed[i-1]
	if mark.Term != r.Now.Term {
		return fmt.Errorf("which is of term %d, in term %d", mark.Term, r.Now.Term)
	}
	if r.Durable.At(i) != mark {
		return errors.New("which is not on its disk")
	}
	change := lastChange(m.Committed)
	ms, isInEffect := c.memberships[change]
	if !isInEffect {
		return fmt.Errorf("and change %d is in effect nowhere", change)
	}
	lacksIt := func(n wire.NodeID) bool { return !m.Replica(n).hasStored(&ms, i, mark) }
	if holders := slices.DeleteFunc(slices.Clone(ms.AllVoters()), lacksIt); !isQuorum(&ms, holders) {
		return fmt.Errorf("which is on %s of %s", Plural(len(holders), "disk"), FormatMembership(&ms))
	}
	return nil
}
