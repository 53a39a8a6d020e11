package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// snapshotSafety checks that a snapshot holds the state and membership of its index, that
// installing one only moves a replica forward, and that the replica neither applies entries nor
// campaigns during the install.
//
// It is shown each event of a simulation, together with the Model, which records what has happened
// so far. The state of a simulated machine is the list of data entries that it has applied, and an
// event carries a checksum of that list (e.Sum). The checker computes the checksum that the state
// must have at each index from m.Committed, which has a fingerprint (Mark) of every committed
// entry, and compares the two.
type snapshotSafety struct {
	// sums[i-1] is the checksum of the machine's state after index i. memberships holds every
	// membership that took effect, sorted by index.
	sums        []uint64
	memberships []wire.Membership
	installing  map[wire.NodeID]bool
}

// observe compares snapshots with the committed entries, and watches the nodes that install one.
func (c *snapshotSafety) observe(m *Model, e *Event) error {
	installing := c.installing[e.Node]
	switch e.Kind {
	case EventStart:
		return c.start(m, e)
	case EventCrash, EventAbandoned:
		c.installing[e.Node] = false
	case EventMembership:
		if e.Err == nil {
			c.recordMembership(e.Membership)
		}
	case eventDiscard:
		c.sums = c.sums[:min(len(c.sums), int(e.Index))]
		c.memberships = slices.DeleteFunc(c.memberships, func(ms wire.Membership) bool { return ms.Index > e.Index })
	case EventSnapshot:
		return c.checkSnapshot(m, e)
	case EventInstall:
		c.installing[e.Node] = true
	case EventInstalled:
		c.installing[e.Node] = false
		// WasApplied is the replica's applied index from before this install.
		if applied := m.Replica(e.Node).WasApplied; e.Snapshot.Index <= applied {
			return fmt.Errorf("%s goes back from %d to snapshot %d", e.Node, applied, e.Snapshot.Index)
		}
		return c.checkSnapshot(m, e)
	case EventApply:
		if installing {
			return fmt.Errorf("%s applies entry %d while it installs a snapshot", e.Node, e.Entry.Index)
		}
	case EventState:
		if installing && e.Role != raft.Follower {
			return fmt.Errorf("%s is %s while it installs a snapshot", e.Node, e.Role)
		}
	}
	return nil
}

// start checks the state with which a machine begins, at the index e.Index. The first start of the
// run also gives the initial membership.
func (c *snapshotSafety) start(m *Model, e *Event) error {
	if len(c.memberships) == 0 {
		c.memberships = append(c.memberships, e.Membership)
	}
	if e.Index == 0 {
		return nil
	}
	if sum, ok := c.sum(m, e.Index); ok && sum != e.Sum {
		return fmt.Errorf("%s starts at %d with another state", e.Node, e.Index)
	}
	return nil
}

// recordMembership records a membership in effect.
func (c *snapshotSafety) recordMembership(ms wire.Membership) {
	at, found := slices.BinarySearchFunc(c.memberships, ms.Index, func(a wire.Membership, i wire.Index) int {
		return int(a.Index) - int(i)
	})
	if !found {
		c.memberships = slices.Insert(c.memberships, at, ms)
	}
}

// checkSnapshot compares a snapshot's term, state and membership with those that the committed
// entries give.
func (c *snapshotSafety) checkSnapshot(m *Model, e *Event) error {
	s := &e.Snapshot
	sum, ok := c.sum(m, s.Index)
	if !ok {
		return fmt.Errorf("%s has snapshot %d, and only %d is committed", e.Node, s.Index, m.MaxCommit())
	}
	if want := m.Committed[s.Index-1].Term; s.Term != want {
		return fmt.Errorf("%s has snapshot %d of term %d, committed there is term %d", e.Node, s.Index, s.Term, want)
	}
	if sum != e.Sum {
		return fmt.Errorf("%s has snapshot %d with another state", e.Node, s.Index)
	}

	// Find the membership that was in effect at the snapshot's index.
	at := len(c.memberships) - 1
	for at >= 0 && c.memberships[at].Index > s.Index {
		at--
	}
	if want := &c.memberships[at]; !want.Equal(&s.Membership) {
		return fmt.Errorf("%s has snapshot %d with %s, in effect there: %s",
			e.Node, s.Index, FormatMembership(&s.Membership), FormatMembership(want))
	}
	return nil
}

// sum returns the checksum of the state after the committed entries up to i, or false if i is not
// committed.
func (c *snapshotSafety) sum(m *Model, i wire.Index) (uint64, bool) {
	if i > m.MaxCommit() {
		return 0, false
	}
	// Extend the cached checksums up to i. Only data entries change the state.
	for n := wire.Index(len(c.sums)); n < i; n++ {
		var before uint64
		if n > 0 {
			before = c.sums[n-1]
		}
		if fingerprint := m.Committed[n]; fingerprint.Kind == wire.EntryData {
			before = mix(before, fingerprint)
		}
		c.sums = append(c.sums, before)
	}
	return c.sums[i-1], true
}

// sumOf returns the checksum of the state that results from applying the data entries in order.
func sumOf(machine []wire.Entry) (sum uint64) {
	for i := range machine {
		sum = mix(sum, fingerprintOf(&machine[i]))
	}
	return sum
}

// mix extends a state's checksum by one entry. The multiplier is the 64-bit FNV prime.
func mix(sum uint64, m Mark) uint64 {
	return (sum^m.Sum^uint64(m.Term)<<40)*1099511628211 + 1
}
