package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// membershipChain checks that a group's memberships form one sequence, which is the same on all
// replicas and across restarts. Any majority of one membership must overlap any majority of the
// next (thesis sections 4.1 and 4.3).
type membershipChain struct {
	known map[wire.Index]wire.Membership  // every membership seen, by its log index
	at    map[wire.NodeID]wire.Membership // each node's latest membership
}

// observe checks the membership that e shows, if any. It must equal the one that other nodes had at
// its index, and its majorities must overlap those of the membership before it.
func (c *membershipChain) observe(_ *Model, e *Event) error {
	showsMembership := e.Kind == EventStart || e.Kind == EventState || e.Kind == EventMembership
	if !showsMembership || e.Err != nil {
		return nil
	}
	now := e.Membership
	old, seen := c.known[now.Index]
	c.known[now.Index] = now
	if got, want := FormatMembership(&now), FormatMembership(&old); seen && got != want {
		return fmt.Errorf("%s has %s, another one had %s", e.Node, got, want)
	}
	// The first node to apply a change checks the step from its previous membership.
	before, had := c.at[e.Node]
	c.at[e.Node] = now
	isNewSuccessor := e.Kind == EventMembership && had && !seen && now.Index > before.Index
	if isNewSuccessor && !majoritiesOverlap(&before, &now) {
		return fmt.Errorf("%s goes from %s to %s, and not all that decide by one meet all that decide by the other",
			e.Node, FormatMembership(&before), FormatMembership(&now))
	}
	return nil
}

// majoritiesOverlap reports whether every majority of a overlaps every majority of b. It tries
// every way to split the voters in two, and looks for a split in which one half is a majority of a
// and the other one of b.
func majoritiesOverlap(a, b *wire.Membership) bool {
	voters := slices.Concat(a.AllVoters(), b.AllVoters())
	slices.Sort(voters)
	voters = slices.Compact(voters)
	for split := range 1 << len(voters) {
		var halves [2][]wire.NodeID
		// Bit i of split says which half gets voter i.
		for i, n := range voters {
			halves[split>>i&1] = append(halves[split>>i&1], n)
		}
		if isQuorum(a, halves[0]) && isQuorum(b, halves[1]) {
			return false
		}
	}
	return true
}

// jointIsLeft checks that the only change a leader appends in a joint configuration is the one that
// leaves it (an empty set of changes), and that it appends that change at no other time.
func jointIsLeft(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	if e.Kind != EventWrite || !isLeader(r.Now) {
		return nil
	}
	for i := range e.Update.Entries {
		entry := &e.Update.Entries[i]
		if entry.Kind != wire.EntryChange || entry.Term != r.Now.Term {
			continue
		}
		set := wire.ReadChangeSet(wire.NewReader(entry.Data))
		if leaves := len(set.Changes) == 0; leaves != r.Membership.Joint() {
			return fmt.Errorf("%s appends %s and has %s", e.Node, FormatEntry(entry), FormatMembership(&r.Membership))
		}
	}
	return nil
}

// isQuorum reports whether the nodes are a majority of m's voters. In a joint configuration they
// must be a majority of each half.
func isQuorum(m *wire.Membership, nodes []wire.NodeID) bool {
	for _, half := range [...][]wire.NodeID{m.Voters, m.Outgoing} {
		n := 0
		for _, v := range half {
			if slices.Contains(nodes, v) {
				n++
			}
		}
		if len(half) > 0 && 2*n <= len(half) {
			return false
		}
	}
	return len(m.Voters) > 0
}
