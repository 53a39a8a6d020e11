package rafttest

import (
	"fmt"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// The checkers in this file verify Raft's safety rules in a simulated cluster. They run after each
// event e, on a Model that already includes e. For each replica r the model has:
//
//   - r.Was and r.Now: its role, term and commit index before and after their last change. An
//     EventState reports such a change.
//   - r.Hard: the term, vote and commit index on its disk.
//   - r.Durable: the log on its disk.
//   - r.View: its log including the writes that are not yet durable.
//
// "Thesis" refers to Diego Ongaro's dissertation on Raft.

// termMonotonic checks that a replica's term never decreases while it runs, and is never below the
// term on its disk.
func termMonotonic(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	switch {
	case e.Kind != EventState:
	case r.Now.Term < r.Was.Term:
		return fmt.Errorf("%s goes from term %d back to %d", e.Node, r.Was.Term, r.Now.Term)
	case r.Now.Term < r.Hard.Term:
		return fmt.Errorf("%s is in term %d and has %d on disk", e.Node, r.Now.Term, r.Hard.Term)
	}
	return nil
}

// commitMonotonic checks that a replica's commit index never decreases while it runs, and that it
// restarts with at least the commit index on its disk.
func commitMonotonic(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	switch {
	case e.Kind == EventState && r.Now.Commit < r.Was.Commit:
		return fmt.Errorf("%s goes from commit %d back to %d", e.Node, r.Was.Commit, r.Now.Commit)
	case e.Kind == EventStart && e.HardState.Commit < r.Hard.Commit:
		return fmt.Errorf("%s starts with commit %d and has %d on disk", e.Node, e.HardState.Commit, r.Hard.Commit)
	}
	return nil
}

// commitQuorum checks that a leader commits an entry only when a majority of the voters has it on
// disk (in a joint configuration, a majority of each half). Learners and pending writes
// never count. The leader of a rescue may commit what all surviving members have instead.
func commitQuorum(m *Model, e *Event) error {
	if !leaderAdvancedCommit(m, e) {
		return nil
	}
	r := m.Replica(e.Node)
	var holders []wire.NodeID
	holds := func(n wire.NodeID) bool {
		return m.Replica(n).hasStored(&e.Membership, r.Now.Commit, r.View.At(r.Now.Commit))
	}
	for _, v := range e.Membership.AllVoters() {
		if holds(v) {
			holders = append(holders, v)
		}
	}
	survivors, isRescue := m.rescues[ballot{e.Node, e.Term}]
	memberLacksIt := func(n wire.NodeID) bool { return e.Membership.Contains(n) && !holds(n) }
	if isRescue && !slices.ContainsFunc(survivors, memberLacksIt) {
		return nil
	}
	if !isQuorum(&e.Membership, holders) {
		return fmt.Errorf("leader %s of term %d commits %d, which is on %s of %s",
			e.Node, r.Now.Term, r.Now.Commit, Plural(len(holders), "disk"), FormatMembership(&e.Membership))
	}
	return nil
}

// commitTerm checks that a leader commits by counting replicas only for entries of its own term
// (thesis section 3.6.2, figure 3.7).
func commitTerm(m *Model, e *Event) error {
	if !leaderAdvancedCommit(m, e) {
		return nil
	}
	r := m.Replica(e.Node)
	if t := r.View.At(r.Now.Commit).Term; t != r.Now.Term {
		return fmt.Errorf("leader %s of term %d commits entry %d of term %d by counting",
			e.Node, r.Now.Term, r.Now.Commit, t)
	}
	return nil
}

// linearizableRead checks the answers to reads (thesis section 6.4). An answer must belong to an
// open request, and its index must lie between two bounds:
//   - the highest commit index of any replica when the read was requested;
//   - the highest commit index of any replica when it was answered.
//
// Nor may it come from a term that had ended when the read was requested, because a later one had a
// leader. Such an answer is right only by luck, if that leader has committed nothing yet.
type linearizableRead struct {
	open map[readRequest]readMinIndex
	// lastLedTerm is the highest term that has had a leader.
	lastLedTerm wire.Term
}

// readMinIndex has the least index and term with which a read may be answered.
type readMinIndex struct {
	index wire.Index
	term  wire.Term
}

// readRequest identifies a read by the node that has asked, and the number that it has chosen.
type readRequest struct {
	node    wire.NodeID
	context uint64
}

// observe records a request or checks an answer. When a node crashes, its open requests are
// forgotten.
func (c *linearizableRead) observe(m *Model, e *Event) error {
	switch e.Kind {
	case EventState:
		if becameLeader(m, e) {
			c.lastLedTerm = max(c.lastLedTerm, e.Term)
		}
	case EventRead:
		c.open[readRequest{e.Node, e.Context}] = readMinIndex{m.MaxCommit(), c.lastLedTerm}
	case EventCrash:
		maps.DeleteFunc(c.open, func(q readRequest, _ readMinIndex) bool { return q.node == e.Node })
	case eventGiveUp:
		c.lastLedTerm = 0 // the survivors may never have heard of that term
	case eventDiscard:
		for q, minIndex := range c.open {
			c.open[q] = readMinIndex{index: min(minIndex.index, e.Index)}
		}
	case EventReadDone:
		return c.checkAnswer(m, e)
	}
	return nil
}

func (c *linearizableRead) checkAnswer(m *Model, e *Event) error {
	q := readRequest{e.Node, e.Context}
	minIndex, ok := c.open[q]
	delete(c.open, q)
	switch term := m.Replica(e.Node).Now.Term; {
	case !ok:
		return fmt.Errorf("%s answers read %d, which nobody waits for", e.Node, e.Context)
	case e.Err != nil:
	case e.Index < minIndex.index:
		return fmt.Errorf("%s answers read %d with index %d, and %d was committed when it was asked",
			e.Node, e.Context, e.Index, minIndex.index)
	case e.Index > m.MaxCommit():
		return fmt.Errorf("%s answers read %d with index %d, and only %d is committed",
			e.Node, e.Context, e.Index, m.MaxCommit())
	case term < minIndex.term:
		return fmt.Errorf("%s answers read %d in term %d, and term %d had a leader when it was asked",
			e.Node, e.Context, term, minIndex.term)
	}
	return nil
}
