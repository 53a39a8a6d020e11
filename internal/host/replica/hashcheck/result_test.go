package hashcheck

import (
	"testing"

	"flotilla/raft/wire"
)

func TestEvaluate(t *testing.T) {
	nodes := func(ids ...wire.NodeID) []wire.NodeID { return ids }
	three, five := wire.Membership{Voters: nodes(1, 2, 3)}, wire.Membership{Voters: nodes(1, 2, 3, 4, 5)}
	learning := wire.Membership{Voters: nodes(2, 3, 4), Learners: nodes(1, 5)}
	joint := wire.Membership{Voters: nodes(2, 3, 4), Outgoing: nodes(1, 2, 5)}
	// votes has a letter for the hash of each node from 1 on. Node 1 is evaluated. "-" has not
	// voted, "i" has hash b at another index, and "f" has it in another format.
	for _, tc := range []struct {
		members wire.Membership
		votes   string
		want    checkResult
	}{
		{three, "aaa", agreed},
		{three, "aab", agreed},
		{three, "aa-", agreed},
		{three, "abb", outvoted},
		{three, "abc", deadlocked},
		{three, "ab-", disputed},
		{three, "abi", disputed},
		{three, "abf", disputed},
		{three, "ab-b", disputed}, // node 4 is no member
		{three, "a--", inconclusive},
		{three, "aii", inconclusive},
		{three, "aff", inconclusive},
		{five, "abb--", disputed},
		{five, "abbb-", outvoted},
		{five, "aa---", inconclusive},
		{five, "aabbc", deadlocked},
		{wire.Membership{Voters: nodes(1, 2)}, "ab", deadlocked},
		{wire.Membership{Voters: nodes(1, 2, 3, 4)}, "aabb", deadlocked},
		{wire.Membership{Voters: nodes(2), Learners: nodes(1)}, "ab", disputed},
		{wire.Membership{Voters: nodes(2), Learners: nodes(1)}, "aa", agreed},
		{learning, "abb--", outvoted},
		{learning, "ab--b", disputed}, // a learner makes no majority
		{joint, "abbb-", disputed},
		{joint, "abb-b", outvoted},
	} {
		var votes []vote
		for i, letter := range tc.votes {
			v := vote{Node: wire.NodeID(i + 1), Index: 7, Format: "one", Sum: string(letter)}
			switch letter {
			case '-':
				continue
			case 'i':
				v.Index, v.Sum = 8, "b"
			case 'f':
				v.Format, v.Sum = "two", "b"
			}
			votes = append(votes, v, v) // a vote that comes twice counts once
		}
		if got := evaluate(votes[0], votes, &tc.members); got != tc.want {
			t.Errorf("%s among %+v: result %d, want %d", tc.votes, tc.members, got, tc.want)
		}
	}
}
