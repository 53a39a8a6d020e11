package hashcheck

import (
	"slices"

	"flotilla/raft/wire"
)

// checkResult is what a round says of one replica.
type checkResult uint8

const (
	// inconclusive: too few votes can be compared with the replica's, and none of them differs.
	inconclusive checkResult = iota
	// agreed: it has the hash of a majority.
	agreed
	// outvoted: a majority has another hash.
	outvoted
	// disputed: hashes differ and none has a majority. The members that did not vote may yet
	// make one.
	disputed
	// deadlocked: voters differ so that no hash can have a majority, whatever the others have.
	deadlocked

	results
)

// evaluate returns the result for the replica whose vote is own. members are those of the group at
// own.Index.
//
// Only votes of the same index and format count, and each member's once. A majority is one of all
// voters, not of those that have voted, and in a joint configuration one of both sets. It also
// takes two replicas: a sole voter that differs from its learner is no more likely to be right.
func evaluate(own vote, votes []vote, members *wire.Membership) checkResult {
	sums := map[wire.NodeID]string{}
	for _, v := range append(slices.Clip(votes), own) {
		if v.Index == own.Index && v.Format == own.Format && members.Contains(v.Node) {
			sums[v.Node] = v.Sum
		}
	}

	holders := map[string]int{}
	for _, sum := range sums {
		holders[sum]++
	}

	possible := false
	for sum, n := range holders {
		if n >= 2 && isMajority(members, func(id wire.NodeID) bool { return sums[id] == sum }) {
			if sum == own.Sum {
				return agreed
			}
			return outvoted
		}
		possible = possible ||
			isMajority(members, func(id wire.NodeID) bool {
				return sums[id] == sum || sums[id] == ""
			})
	}

	switch {
	case len(holders) < 2:
		return inconclusive
	case possible:
		return disputed
	}
	return deadlocked
}

// isMajority reports whether the nodes for which has is true are a majority of the voters.
func isMajority(m *wire.Membership, has func(wire.NodeID) bool) bool {
	majorityOf := func(voters []wire.NodeID) bool {
		n := 0
		for _, id := range voters {
			if has(id) {
				n++
			}
		}
		return 2*n > len(voters)
	}
	return majorityOf(m.Voters) && (!m.Joint() || majorityOf(m.Outgoing))
}
