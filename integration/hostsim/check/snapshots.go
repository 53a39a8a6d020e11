package check

import (
	"fmt"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// Snapshots checks the snapshots of a simulated cluster. The simulation calls a method for each
// event, such as Made when a node has made a snapshot, and gets an error if the event breaks one of
// these rules:
//   - All snapshots of a group at one index are equal.
//   - A snapshot holds the state and the membership as of its index.
//   - A state machine restores only a snapshot that some node has made.
//   - A state machine never goes backwards (invariant I7).
type Snapshots struct {
	// groups is indexed by group id. The function at returns an element, and grows the slice
	// if needed.
	groups []groupSnapshots
}

// groupSnapshots holds the memberships and snapshots of one group.
type groupSnapshots struct {
	// memberships lists the memberships that have taken effect, by rising index.
	memberships []wire.Membership
	// made has the first snapshot that was made at each index.
	made map[wire.Index]*madeSnapshot
}

// madeSnapshot describes a snapshot: the node that made it, its metadata, and a digest of its
// state.
type madeSnapshot struct {
	node wire.NodeID
	s    wire.Snapshot
	sum  uint64
}

// MembershipApplied records a membership that took effect on some node. The membership of index 0
// is the one with which the group was created.
func (c *Snapshots) MembershipApplied(g wire.GroupID, m *wire.Membership) {
	group := at(&c.groups, g)
	// Find the place of m in the sorted list. Another node may have reported it already.
	i := len(group.memberships)
	for i > 0 && group.memberships[i-1].Index > m.Index {
		i--
	}
	if i > 0 && group.memberships[i-1].Index == m.Index {
		return
	}
	group.memberships = slices.Insert(group.memberships, i, *m)
}

// Forget is called after a recovery of group g from the loss of its majority, which keeps the log
// of one survivor. kept reports whether that log has the entry of a given index and term. Forget
// drops the snapshots that end at any other entry, since new ones may be made at their indexes.
func (c *Snapshots) Forget(g wire.GroupID, kept Holds) {
	maps.DeleteFunc(at(&c.groups, g).made, func(i wire.Index, m *madeSnapshot) bool {
		return !kept(i, m.s.Term)
	})
}

// CheckStoredMembership checks the membership on a node's disk. It must include every change whose
// entry has been compacted out of the log, since the node cannot replay those. membershipIndex is
// the index of the stored membership, and firstIndex the first index of the log.
func (c *Snapshots) CheckStoredMembership(node wire.NodeID, g wire.GroupID, membershipIndex, firstIndex wire.Index) error {
	memberships := at(&c.groups, g).memberships
	for i := len(memberships) - 1; i >= 0 && memberships[i].Index > membershipIndex; i-- {
		if memberships[i].Index < firstIndex {
			return fmt.Errorf("node %d holds group %d's log from %d on and the membership of %d, but that of %d took effect",
				node, g, firstIndex, membershipIndex, memberships[i].Index)
		}
	}
	return nil
}

// Made checks and records a new snapshot. sum is a digest of its state, and commands is the number
// of commands that the state includes. That must equal known, the number of commands in the log up
// to the snapshot's index.
func (c *Snapshots) Made(node wire.NodeID, g wire.GroupID, s *wire.Snapshot, sum uint64, commands, known int) error {
	group := at(&c.groups, g)
	if commands != known {
		return fmt.Errorf("node %d's snapshot of group %d at %d holds %d commands, the log has %d up to there",
			node, g, s.Index, commands, known)
	}

	earlier := group.made[s.Index]
	switch {
	case earlier == nil:
		set(&group.made, s.Index, &madeSnapshot{node: node, s: *s, sum: sum})
	case earlier.s.Term != s.Term || earlier.sum != sum:
		return fmt.Errorf("node %d's snapshot of group %d at %d of term %d is another one than node %d's of term %d",
			node, g, s.Index, s.Term, earlier.node, earlier.s.Term)
	}

	if m := group.membershipAt(s.Index); m != nil && !m.Equal(&s.Membership) {
		return fmt.Errorf("node %d's snapshot of group %d at %d has membership %+v, in effect there was %+v",
			node, g, s.Index, s.Membership, *m)
	}
	return nil
}

// membershipAt returns the last membership that took effect up to index, or nil if none is known.
func (group *groupSnapshots) membershipAt(index wire.Index) *wire.Membership {
	for i := len(group.memberships) - 1; i >= 0; i-- {
		if m := &group.memberships[i]; m.Index <= index {
			return m
		}
	}
	return nil
}

// Restored checks the snapshot that a machine has restored. Its index must be above was, the index
// that the machine had reached. Its digest sum must be that of the snapshot which some node has
// made at that index.
func (c *Snapshots) Restored(node wire.NodeID, g wire.GroupID, was, index wire.Index, sum uint64) error {
	if index <= was {
		return fmt.Errorf("node %d's machine of group %d goes back from %d to %d", node, g, was, index)
	}
	if m := at(&c.groups, g).made[index]; m == nil || m.sum != sum {
		return fmt.Errorf("node %d's machine of group %d takes over a state at %d that nobody has made", node, g, index)
	}
	return nil
}

// Applies checks a command that a machine is about to apply. Its index must be above was, the index
// that the machine has reached.
func (c *Snapshots) Applies(node wire.NodeID, g wire.GroupID, was, index wire.Index) error {
	if index <= was {
		return fmt.Errorf("node %d's machine of group %d is at %d and is given %d", node, g, was, index)
	}
	return nil
}

// Bounded checks that snapshots have kept a group's log short: its size, bytes, must not exceed
// largest. It is for the end of a run, when all faults are over.
func (c *Snapshots) Bounded(node wire.NodeID, g wire.GroupID, bytes, largest int64) error {
	if bytes > largest {
		return fmt.Errorf("node %d holds %d bytes of group %d's log, %d at most", node, bytes, g, largest)
	}
	return nil
}
