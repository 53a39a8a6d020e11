package rafttest

import (
	"fmt"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// membershipChain checks that a group's memberships form one sequence, which is the same on all
// replicas and across restarts. Any majority of one membership must overlap any majority of the
// next (sections 4.1 and 4.3 of Ongaro's thesis on Raft).
//
// The simulation passes every Event of every replica to observe. A membership is identified by its
// Index, the position of the log entry that created it. While several voters change, it is a joint
// configuration: Voters are the new voters, Outgoing the old ones, and a majority must be a
// majority of both lists.
type membershipChain struct {
	known  map[wire.Index]wire.Membership  // every membership seen, by its log index
	latest map[wire.NodeID]wire.Membership // each node's latest membership
}

// observe checks the membership in e, if e has one. That is so when a replica starts, changes its
// state, or successfully applies a change (EventMembership). The membership must equal the one that
// other nodes had at its index, and its majorities must overlap those of the membership before it.
func (c *membershipChain) observe(_ *Model, e *Event) error {
	if e.Kind == eventDiscard {
		maps.DeleteFunc(c.known, func(i wire.Index, _ wire.Membership) bool { return i > e.Index })
	}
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
	// Check the overlap once for each change, at the first node that applies it.
	before, had := c.latest[e.Node]
	c.latest[e.Node] = now
	isNewSuccessor := e.Kind == EventMembership && had && !seen && now.Index > before.Index
	if isNewSuccessor && !majoritiesOverlap(&before, &now) {
		return fmt.Errorf("%s goes from %s to %s, and not all that decide by one meet all that decide by the other",
			e.Node, FormatMembership(&before), FormatMembership(&now))
	}
	return nil
}

// majoritiesOverlap reports whether every majority of a overlaps every majority of b. It tries
// every way to split the voters into two parts. If one part is a majority of a and the other a
// majority of b, those two majorities do not overlap.
func majoritiesOverlap(a, b *wire.Membership) bool {
	voters := slices.Concat(a.AllVoters(), b.AllVoters())
	slices.Sort(voters)
	voters = slices.Compact(voters)
	for split := range 1 << len(voters) {
		// Bit i of split says which part gets voter i.
		var forA, forB []wire.NodeID
		for i, n := range voters {
			if split&(1<<i) == 0 {
				forA = append(forA, n)
			} else {
				forB = append(forB, n)
			}
		}
		if isQuorum(a, forA) && isQuorum(b, forB) {
			return false
		}
	}
	return true
}

// jointIsLeft checks the membership changes that a leader writes to its log. In a joint
// configuration, the only legal change is the empty set of changes, which leaves that
// configuration. At any other time the empty set is illegal. m has what the checks know about each
// replica: r.Now is its present role and term, and r.Membership the membership that it uses.
func jointIsLeft(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	if e.Kind != EventWrite || !isLeader(r.Now) {
		return nil
	}
	for i := range e.Update.Entries {
		entry := &e.Update.Entries[i]
		// Only entries of the leader's own term were proposed by it.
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
// must be a majority of both the new and the old voters.
func isQuorum(m *wire.Membership, nodes []wire.NodeID) bool {
	for _, voters := range [...][]wire.NodeID{m.Voters, m.Outgoing} {
		n := 0
		for _, v := range voters {
			if slices.Contains(nodes, v) {
				n++
			}
		}
		if len(voters) > 0 && 2*n <= len(voters) {
			return false
		}
	}
	return len(m.Voters) > 0
}
