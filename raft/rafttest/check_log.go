package rafttest

import (
	"fmt"

	"flotilla/raft/wire"
)

// logMatching checks that two logs which hold an entry with the same index and term are identical
// up to that entry (figure 3.2 of Ongaro's thesis on Raft). It need not compare whole logs. A
// position is an index and a term. It is enough that each position always has the same entry, and
// the same term in the entry before it. The rest follows by induction. So logMatching maps each
// position to those two facts.
//
// Each check in this file is called with every Event of a test, and with the Model, which tracks
// what is known of each replica. A Replica has these fields:
//
//   - Durable is its log on the disk, and View is that log with the writes in flight. Both hold a
//     Mark for each entry, which is a fingerprint that includes the entry's term and kind.
//   - Now is its role, term and commit index. An EventState reports a change of those, and Was has
//     their values before the last such event.
type logMatching map[position]firstSeen

// position identifies an entry by its index and term.
type position struct {
	index wire.Index
	term  wire.Term
}

// firstSeen describes the entry that was first seen at a position: its fingerprint, the term of the
// entry before it, and the node that had it.
type firstSeen struct {
	fingerprint Mark
	prevTerm    wire.Term
	node        wire.NodeID
}

// observe checks the entries that a replica writes or sends.
func (seen logMatching) observe(m *Model, e *Event) error {
	var entries []wire.Entry
	var previous wire.Term
	switch {
	case e.Kind == EventWrite && len(e.Update.Entries) > 0:
		entries = e.Update.Entries
		previous = m.Replica(e.Node).View.At(entries[0].Index - 1).Term
	case e.Kind == EventSend && e.Message.Type == wire.MsgAppend:
		entries, previous = e.Message.Entries, e.Message.LogTerm
	}

	for i := range entries {
		now := firstSeen{fingerprintOf(&entries[i]), previous, e.Node}
		at := position{entries[i].Index, entries[i].Term}
		old, ok := seen[at]
		switch {
		case !ok:
			seen[at] = now
		case old.fingerprint != now.fingerprint:
			return fmt.Errorf("entry %d of term %d differs between %s and %s", at.index, at.term, old.node, now.node)
		case old.prevTerm != now.prevTerm:
			return fmt.Errorf("entry %d of term %d follows term %d on %s and term %d on %s",
				at.index, at.term, old.prevTerm, old.node, now.prevTerm, now.node)
		}
		if previous > at.term {
			return fmt.Errorf("%s holds entry %d of term %d after one of term %d", e.Node, at.index, at.term, previous)
		}
		previous = at.term
	}
	return nil
}

// stateMachineSafety checks that no two replicas commit or apply different entries at one index,
// and that each replica applies every index once per start, in order (thesis figure 3.2).
type stateMachineSafety struct {
	// applied has a fingerprint of each entry, from the first replica that applied it, with entry i
	// at [i-1]. next is the index that each replica must apply next.
	applied []Mark
	next    map[wire.NodeID]wire.Index
}

// observe checks an applied entry or a moved commit index. It also notes where a replica must
// continue to apply after a start (e.Index is its applied index) or after installing a snapshot.
func (c *stateMachineSafety) observe(m *Model, e *Event) error {
	switch e.Kind {
	case EventStart:
		c.next[e.Node] = e.Index + 1
	case EventInstalled:
		c.next[e.Node] = e.Snapshot.Index + 1
	case eventDiscard:
		c.applied = c.applied[:min(len(c.applied), int(e.Index))]
	case EventState:
		return c.committed(m, e)
	case EventApply:
		return c.apply(m, e)
	}
	return nil
}

// committed compares the entries that a replica has just committed with m.Committed. For each
// index, that list has the entry of the replica that committed the index first.
func (c *stateMachineSafety) committed(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	if r.Now.Commit > r.View.Last() {
		return fmt.Errorf("%s regards %d as committed and holds only %d entries", e.Node, r.Now.Commit, r.View.Last())
	}
	for i := r.Now.Commit; i > r.Was.Commit; i-- {
		if got, want := r.View.At(i), m.Committed[i-1]; got != want {
			return fmt.Errorf("%s regards entry %d of term %d as committed, another one had committed term %d there",
				e.Node, i, got.Term, want.Term)
		}
	}
	return nil
}

// apply checks that an applied entry is the replica's next, is committed, and equals what other
// replicas have applied at its index.
func (c *stateMachineSafety) apply(m *Model, e *Event) error {
	i, fingerprint := e.Entry.Index, fingerprintOf(&e.Entry)
	if want := c.next[e.Node]; i != want {
		return fmt.Errorf("%s applies entry %d, its next one is %d", e.Node, i, want)
	}

	c.next[e.Node] = i + 1
	if r := m.Replica(e.Node); i > r.Now.Commit {
		return fmt.Errorf("%s applies entry %d beyond its commit index %d", e.Node, i, r.Now.Commit)
	}
	if int(i) > len(c.applied)+1 {
		return nil // the replica started from a snapshot of entries that the check never saw
	}
	if int(i) == len(c.applied)+1 {
		c.applied = append(c.applied, fingerprint)
	}

	if want := c.applied[i-1]; fingerprint != want {
		return fmt.Errorf("%s applies entry %d of term %d, another one had applied term %d there",
			e.Node, i, fingerprint.Term, want.Term)
	}
	return nil
}

// durableApply checks that a replica applies only entries that are on its own disk. After a
// restart, the log then holds every entry that the state machine may have kept.
func durableApply(m *Model, e *Event) error {
	if e.Kind != EventApply {
		return nil
	}
	if got := m.Replica(e.Node).Durable.At(e.Entry.Index); got != fingerprintOf(&e.Entry) {
		return fmt.Errorf("%s applies entry %d of term %d, its disk has term %d there",
			e.Node, e.Entry.Index, e.Entry.Term, got.Term)
	}
	return nil
}

// oneChange checks that a leader appends a membership change only after both the previous change
// and an entry of its own term are committed. The first rule is in section 4.1 of the thesis, and
// the second in its author's later correction.
func oneChange(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	if e.Kind != EventWrite || !isLeader(r.Now) {
		return nil
	}

	// The event for a write comes before the EventState that updates r.Now. So the write may carry
	// a higher commit index than r.Now has.
	commit := max(r.Now.Commit, e.Update.HardState.Commit)
	for i := range e.Update.Entries {
		entry := &e.Update.Entries[i]
		if entry.Kind != wire.EntryChange || entry.Term != r.Now.Term {
			continue
		}
		if r.View.At(commit).Term != r.Now.Term {
			return fmt.Errorf("%s appends change %d before an entry of its term %d is committed",
				e.Node, entry.Index, r.Now.Term)
		}
		for j := commit + 1; j < entry.Index; j++ {
			if r.View.At(j).Kind == wire.EntryChange {
				return fmt.Errorf("%s appends change %d while change %d is not committed", e.Node, entry.Index, j)
			}
		}
	}
	return nil
}
