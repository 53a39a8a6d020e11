// Package membership defines which memberships are well formed and how a set of changes transforms
// one. All functions are pure.
//
// Any majority before a step overlaps any majority after it. A step either moves at most one voter
// (thesis section 4.1) or goes through a joint configuration, which needs majorities of both the
// old and the new voters (section 4.3). The last voter cannot leave, and a voter becomes a learner
// only by an explicit demotion. raft/change.go decides when a change may be proposed.
//
//	next, err := membership.Next(m, entry.Index, set)
package membership
