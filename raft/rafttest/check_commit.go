package rafttest

import (
	"fmt"
	"maps"

	"flotilla/raft/wire"
)

// termMonotonic: a replica's term never goes back between two restarts, nor below what its
// disk holds.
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

// commitMonotonic: a replica's commit index never goes back between two restarts, and a restart
// begins no lower than what the disk holds.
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

// commitQuorum: when a leader moves its commit index, a majority of the voters has the entry on
// disk, in a joint configuration of each half. Learners never count, nor does what is only on its
// way to the disk.
func commitQuorum(m *Model, e *Event) error {
	if !leaderAdvancedCommit(m, e) {
		return nil
	}
	r := m.Replica(e.Node)
	var disks []wire.NodeID
	for _, v := range e.Membership.AllVoters() {
		if m.Replica(v).Durable.At(r.Now.Commit) == r.View.At(r.Now.Commit) {
			disks = append(disks, v)
		}
	}
	if !isQuorum(&e.Membership, disks) {
		return fmt.Errorf("leader %s of term %d commits %d, which is on %s of %s",
			e.Node, r.Now.Term, r.Now.Commit, Plural(len(disks), "disk"), FormatMembership(&e.Membership))
	}
	return nil
}

// commitTerm: a leader commits by counting only entries of its own term (thesis section 3.6.2,
// figure 3.7).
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

// linearizableRead: a read index is not lower than any commit index known to anyone when the read
// was asked for (thesis section 6.4), nor higher than any known when it is answered; every answer
// belongs to a request.
type linearizableRead map[readRequest]wire.Index

type readRequest struct {
	node    wire.NodeID
	context uint64
}

// observe records a request or checks an answer.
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
