package raft

import (
	"errors"
	"fmt"

	"flotilla/internal/util/assert"
	"flotilla/raft/membership"
	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

// This file changes the membership of a group. The core only decides. The host, which is the code
// that runs it, is handed the committed entries, and calls ApplyChange for those that are changes.
//
// The membership changes one step at a time, and a step takes effect when it is applied. A step
// adds or removes at most one voter (section 4.1 of Ongaro's thesis on Raft), enters a joint
// configuration, or leaves one (section 4.3). In a joint configuration, a decision needs a majority
// of the old voters and one of the new. Any majority of one membership therefore overlaps any
// majority of the next. Three rules, all needed, keep a candidate at most one step behind any
// membership in use:
//
//   - A leader proposes a change only after it has applied the previous one and committed an entry
//     of its own term (whyChangeMustWait; a correction to section 4.1 found after publication).
//     That includes leaving a joint configuration.
//   - Entries reach the disk together with the current commit index (takeUpdate). So a node that
//     holds a change knows that the previous one is committed, even after a restart.
//   - A node does not campaign while it knows of a committed change that it has not applied
//     (electable).
//
// For example, to replace the voter C of {A, B, C} with the learner D:
//
//  1. ProposeChange checks the set {promote D, remove C}, and appends it to the leader's log.
//  2. The entry commits under the old membership. ApplyChange then makes the configuration joint
//     on each node, with the voters {A, B, D} and the outgoing voters {A, B, C}.
//  3. The leader appends an empty set (leaveJoint), which needs a majority of both.
//  4. ApplyChange of that entry leaves only {A, B, D}.
//
// c.rescue is set while this node recovers a group that has lost its quorum (rescue.go). Labels
// such as I7 in assertions name the invariants of this package. DESIGN.md#joint-configurations has
// the full argument.

// ProposeChange appends set to the leader's log and returns the entry's index and term. The set
// takes effect on each node in ApplyChange. If it adds or removes more than one voter, it enters a
// joint configuration, which the leader then leaves automatically.
//
// It refuses a set for the same reasons as Propose, and also with:
//   - CodeBadRequest if the set is illegal. The cause is an error variable of package membership.
//   - CodeConflict if the set was meant for another membership.
//   - CodeOverloaded if the set may be retried later.
func (c *Core) ProposeChange(set wire.ChangeSet) (wire.Index, wire.Term, error) {
	if err := c.checkCanPropose(); err != nil {
		return 0, 0, err
	}
	if c.rescue != nil {
		return 0, 0, c.deny(wire.CodeOverloaded, duringRescue)
	}

	next, err := c.validateChange(&set)
	if err != nil {
		return 0, 0, err
	}
	if why := c.whyChangeMustWait(); why != "" {
		return 0, 0, c.deny(wire.CodeOverloaded, why)
	}
	if err := c.checkAvailability(&next); err != nil {
		return 0, 0, err
	}
	return c.appendChange(&set), c.term, nil
}

func (c *Core) appendChange(set *wire.ChangeSet) wire.Index {
	i := c.appendAsLeader(wire.EntryChange, wire.AppendChangeSet(nil, set))
	c.apply.addChange(i)
	return i
}

// validateChange returns the membership that set would produce, or the refusal of an illegal set.
func (c *Core) validateChange(set *wire.ChangeSet) (wire.Membership, error) {
	if len(set.Changes) == 0 {
		return c.membership, c.deny(wire.CodeBadRequest, "nothing to change: a joint configuration is left "+
			"automatically")
	}
	next, err := membership.Next(c.membership, c.log.last()+1, set)
	switch {
	case err == nil:
		return next, nil
	case errors.Is(err, membership.ErrJoint):
		return next, c.deny(wire.CodeOverloaded, "a joint configuration is being left: try again")
	case errors.Is(err, membership.ErrBase):
		return next, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  c.group,
			Cause:  err,
			Detail: "look at the membership again",
		}
	}

	return next, &wire.Error{
		Code:   wire.CodeBadRequest,
		Group:  c.group,
		Cause:  err,
		Detail: "change of membership",
	}
}

// whyChangeMustWait returns the reason why no change may be proposed now, or "" if one may. Offers
// are safe only under the same conditions (mayOffer).
func (c *Core) whyChangeMustWait() string {
	switch {
	case c.commit < c.lead.termStart:
		return "no entry of this term is committed yet: try again"
	case len(c.apply.changes) > 0 || c.apply.handedOut < c.apply.lastAtStart:
		// A change may be pending for two reasons. c.apply.changes lists the known changes that
		// have not taken effect. There may also be unknown ones among the entries that were in the
		// log when the core started, up to lastAtStart. The core reads those entries only when it
		// hands them out to the host to be applied, and has done so up to handedOut.
		return "an earlier change of the membership has not taken effect yet: try again"
	}
	return ""
}

// checkAvailability refuses a change that is legal, but could leave the group unable to commit.
// next is the membership after the change.
func (c *Core) checkAvailability(next *wire.Membership) error {
	stays := false // whether this node is among the future voters
	// withLog counts the future voters that hold the log: this node, the present voters, and
	// learners that have caught up.
	withLog := 0
	for _, n := range next.Voters {
		f := c.lead.follower(n)
		switch {
		case n == c.self:
			stays = true
			withLog++
		case f == nil:
			// n is no member yet, so its log is empty.
			continue
		case f.Kind() == learner && !c.caughtUp(f):
			return c.deny(wire.CodeOverloaded, "the learner has not caught up: try again")
		default:
			withLog++
		}
	}

	switch {
	case withLog < quorum.Size(len(next.Voters)):
		// No majority would exist without the new voters, and their logs are still empty.
		return c.deny(wire.CodeBadRequest, "add new voters as learners first, and promote them when they have caught up")
	case !stays && len(c.membership.Voters) <= 2:
		// The change removes this leader from a group of two voters. If it left before the other
		// voter had learned that the change is committed, that voter would still need the leader's
		// vote, and wait for it forever.
		return c.deny(wire.CodeBadRequest, "hand leadership to the other voter first")
	}
	return nil
}

// shouldLeaveJoint reports whether this leader should now propose to leave the joint configuration.
// It should not during a transfer of leadership, because the next leader can make that proposal
// just as well.
func (c *Core) shouldLeaveJoint() bool {
	return c.role == Leader && c.membership.Joint() && c.lead.transfer.to == wire.NoNode && c.whyChangeMustWait() == ""
}

// leaveJoint proposes to leave the joint configuration, even if an earlier leader entered it.
func (c *Core) leaveJoint() {
	if c.shouldLeaveJoint() {
		// An empty set of changes means "leave the joint configuration".
		c.appendChange(&wire.ChangeSet{})
	}
}

// unappliedChange reports whether a committed change may not have taken effect here yet. That is so
// if a known change is committed. It is also so while committed entries from before the core's
// start have not been handed out, because the core has not read those, and any of them may be
// a change.
func (c *Core) unappliedChange() bool {
	a := &c.apply
	hasUnreadEntries := a.handedOut < min(c.commit, a.lastAtStart)
	hasCommittedChange := len(a.changes) > 0 && a.changes[0] <= c.commit
	return hasUnreadEntries || hasCommittedChange
}

// trackChanges records the changes among entries that were appended.
func (c *Core) trackChanges(entries []wire.Entry) {
	for i := range entries {
		if entries[i].Kind == wire.EntryChange {
			c.apply.addChange(entries[i].Index)
		}
	}
}

// ApplyChange puts the change in e into effect and returns the resulting membership. Call it for
// each EntryChange of Ready.Committed, in order, before applying any later entry. A change that is
// replayed after a restart has no effect. If e cannot be decoded, the core stops and the group must
// be quarantined: skipping e would make replicas differ.
func (c *Core) ApplyChange(e wire.Entry) (wire.Membership, error) {
	if c.err != nil {
		return c.membership, c.err
	}
	assert.That(
		e.Kind == wire.EntryChange && e.Index <= c.apply.handedOut,
		"I7: change applied that was never handed out",
	)
	if e.Index > c.membership.Index {
		assert.That(len(c.apply.changes) == 0 || c.apply.changes[0] == e.Index, "I12: changes applied out of order")
		next, err := MembershipAfter(c.membership, &e)
		if err != nil {
			c.fail(err)
			return c.membership, c.err
		}
		c.setMembership(next)
	}
	c.apply.forgetThrough(e.Index)
	c.reevaluateRole()
	return c.membership, nil
}

// MembershipAfter returns the membership that a replica with m has once it has applied e. A correct
// leader proposes no change that is illegal or meant for another membership. If e holds one anyway,
// every replica keeps its members, and only sets the membership's index to that of e.
func MembershipAfter(m wire.Membership, e *wire.Entry) (wire.Membership, error) {
	if e.Kind != wire.EntryChange || e.Index <= m.Index {
		return m, nil
	}
	r := wire.NewReader(e.Data)
	set := wire.ReadChangeSet(r)
	if err := r.Err(); err != nil || r.Len() > 0 {
		return m, fmt.Errorf("change of membership at index %d, %d bytes left: %w",
			e.Index, r.Len(), errors.Join(err, ErrMalformed))
	}
	next, err := membership.Next(m, e.Index, &set)
	if err != nil {
		next = m
		next.Index = e.Index
	}
	return next, nil
}

// setMembership makes m the membership in effect; it reaches the disk with the next update.
func (c *Core) setMembership(m wire.Membership) {
	assert.That(m.Index > c.membership.Index, "I12: membership goes back")
	if assert.Costly {
		assert.That(membership.Validate(&m) == nil, "I12: membership malformed")
	}
	c.membership = m
	c.persist.membership = true
}

// reevaluateRole is called after the membership has changed. It adjusts this node's role, and
// checks again whatever waits for a quorum: commits, reads and an election. On a leader,
// syncFollowers first makes the list of followers match the new members.
func (c *Core) reevaluateRole() {
	switch {
	case c.role == Leader && c.rescue != nil:
		// The leader of a rescue (rescue.go) leads even if it is no voter yet.
		c.syncFollowers()
	case c.role == Leader && !c.membership.IsVoter(c.self):
		// This leader has been removed or demoted. Before it steps down, it tells the others that
		// the change is committed (thesis section 4.2.2).
		c.syncFollowers()
		c.sendHeartbeats()
		c.replicate()
		c.becomeFollower(c.term, wire.NoNode)
	case c.role == Leader:
		c.syncFollowers()
		c.advanceCommit()
		c.confirmReads()
		// Give up a leadership transfer to a node that has ceased to be a voter.
		if to := c.lead.transfer.to; to != wire.NoNode && !c.membership.IsVoter(to) {
			c.lead.transfer = transfer{}
		}
	case c.role != Follower && !c.membership.IsVoter(c.self):
		// This candidate is not a voter any more, so it gives up its election.
		c.setRole(Follower, wire.NoNode)
	case c.role != Follower:
		// This node is a candidate. The votes that it has so far may be a majority of the
		// new voters.
		c.decideElection()
	}
}

// replayChanges is called when the core starts. It applies the log's changes of membership up to
// Config.Applied, the index that the state machine has reached. That is needed because a new
// membership is stored only with a later write to the log, so after a crash a state machine on disk
// may be ahead of the stored membership. first is the log's first index.
func (c *Core) replayChanges(first wire.Index) error {
	var page []wire.Entry
	for i := max(c.membership.Index+1, first); i <= c.cfg.Applied; {
		var err error
		page, err = c.cfg.Log.Entries(page[:0], i, c.cfg.Applied+1, c.cfg.MaxAppendBytes)
		if err != nil {
			return fmt.Errorf("look for changes of membership from %d: %w", i, err)
		}
		for k := range page {
			if e := &page[k]; e.Kind == wire.EntryChange {
				next, err := MembershipAfter(c.membership, e)
				if err != nil {
					return err
				}
				c.setMembership(next)
			}
		}
		i += wire.Index(len(page))
	}
	return nil
}
