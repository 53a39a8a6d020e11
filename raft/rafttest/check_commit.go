package rafttest

import (
	"fmt"
	"maps"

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
// never count.
func commitQuorum(m *Model, e *Event) error {
	if !leaderAdvancedCommit(m, e) {
		return nil
	}
	r := m.Replica(e.Node)
	var holders []wire.NodeID
	for _, v := range e.Membership.AllVoters() {
		if m.Replica(v).Durable.At(r.Now.Commit) == r.View.At(r.Now.Commit) {
			holders = append(holders, v)
		}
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
// The map holds the lower bound of each open request.
type linearizableRead map[readRequest]wire.Index

// readRequest identifies a read by the node that has asked, and the number that it has chosen.
type readRequest struct {
	node    wire.NodeID
	context uint64
}

// observe records a request or checks an answer. When a node crashes, its open requests are
// forgotten.
func (asked linearizableRead) observe(m *Model, e *Event) error {
	q := readRequest{e.Node, e.Context}
	switch e.Kind {
	case EventRead:
		asked[q] = m.MaxCommit()
	case EventCrash:
		maps.DeleteFunc(asked, func(old readRequest, _ wire.Index) bool {
			return old.node == e.Node
		})
	case EventReadDone:
		floor, ok := asked[q]
		delete(asked, q)
		switch {
		case !ok:
			return fmt.Errorf("%s answers read %d, which nobody waits for", e.Node, e.Context)
		case e.Err == nil && e.Index < floor:
			return fmt.Errorf("%s answers read %d with index %d, and %d was committed when it was asked",
				e.Node, e.Context, e.Index, floor)
		case e.Err == nil && e.Index > m.MaxCommit():
			return fmt.Errorf("%s answers read %d with index %d, and only %d is committed",
				e.Node, e.Context, e.Index, m.MaxCommit())
		}
	}
	return nil
}
