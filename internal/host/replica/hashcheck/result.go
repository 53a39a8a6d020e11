package hashcheck

import (
	"slices"

	"flotilla/raft/wire"
)

// checkResult is the verdict on one replica after a round of checking. In a round, each member of a
// group hashes its state at the same log index. Its "vote" is that hash (Sum), together with the
// index and with the format of the hash, since only hashes of one format can be compared.
type checkResult uint8

const (
	// inconclusive means that no vote differs from the replica's, but too few can be compared
	// with it.
	inconclusive checkResult = iota
	// agreed means that the replica has the same hash as a majority.
	agreed
	// outvoted means that a majority has a hash other than the replica's.
	outvoted
	// disputed means that the hashes differ and none has a majority. One of them may yet get a
	// majority with the members that did not vote.
	disputed
	// deadlocked means that the hashes differ so much that none can get a majority, even with the
	// members that did not vote.
	deadlocked

	// numResults is the number of the values above.
	numResults
)

// evaluate returns the result for the replica whose vote is own. members is the group's membership
// at own.Index.
//
// Only votes with the same index and format as own count, one for each member. A majority means a
// majority of all voters, not just of those that have voted. In a joint configuration it means a
// majority of both sets. A majority also needs at least two replicas, because a sole voter that
// differs from its learner is no more likely to be right than the learner.
//
// These are examples for three voters. The first hash is own, and "-" is a voter without a vote:
//
//	a a b   agreed
//	b a a   outvoted
//	a b -   disputed
//	a b c   deadlocked
//	a - -   inconclusive
func evaluate(own vote, votes []vote, members *wire.Membership) checkResult {
	sums := map[wire.NodeID]string{}
	for _, v := range append(slices.Clip(votes), own) {
		if v.Index == own.Index && v.Format == own.Format && members.Contains(v.Node) {
			sums[v.Node] = v.Sum
		}
	}

	// Count the replicas that have each hash.
	holders := map[string]int{}
	for _, sum := range sums {
		holders[sum]++
	}

	// Look for a hash that has a majority. Failing that, a majority is still possible if some hash
	// would have one together with the members that did not vote. For those members, sums gives "".
	majorityPossible := false
	for sum, n := range holders {
		hasSum := func(id wire.NodeID) bool { return sums[id] == sum }
		mayHaveSum := func(id wire.NodeID) bool { return sums[id] == sum || sums[id] == "" }
		if n >= 2 && isMajority(members, hasSum) {
			if sum == own.Sum {
				return agreed
			}
			return outvoted
		}
		if isMajority(members, mayHaveSum) {
			majorityPossible = true
		}
	}

	switch {
	case len(holders) < 2:
		return inconclusive
	case majorityPossible:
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
