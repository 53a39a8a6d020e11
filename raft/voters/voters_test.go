package voters

import (
	"math/bits"
	"math/rand/v2"
	"testing"

	"flotilla/raft/quorum"
	"flotilla/raft/wire"
)

func TestTheRule(t *testing.T) {
	type ids = []wire.NodeID
	type known = map[wire.NodeID]Facts
	three := wire.Membership{Voters: ids{1, 2, 3}, Learners: ids{4}}
	moving := wire.Membership{Voters: ids{1, 4, 5}, Outgoing: ids{1, 2, 3}}
	for name, c := range map[string]struct {
		members wire.Membership
		facts   known
		want    Tally
	}{
		"no voter":                  {wire.Membership{}, nil, Tally{0, -1, -1}},
		"one voter":                 {wire.Membership{Voters: ids{1}}, nil, Tally{1, 0, 0}},
		"two voters":                {wire.Membership{Voters: ids{1, 2}}, nil, Tally{2, 0, 0}},
		"all are healthy":           {three, nil, Tally{3, 1, 1}},
		"down":                      {three, known{1: {Down: true}}, Tally{2, 0, 0}},
		"removed":                   {three, known{1: {Removed: true}}, Tally{2, 0, 0}},
		"lost":                      {three, known{1: {Lost: true}}, Tally{2, 0, 0}},
		"quarantined":               {three, known{1: {OutOfService: true}}, Tally{2, 0, 0}},
		"uncertain":                 {three, known{1: {Uncertain: true}}, Tally{3, 1, 0}},
		"one with many faults":      {three, known{1: {Down: true, Lost: true, Uncertain: true}}, Tally{2, 0, 0}},
		"a learner does not help":   {three, known{1: {Down: true}, 2: {Lost: true}}, Tally{1, -1, -1}},
		"joint":                     {moving, nil, Tally{3, 1, 1}},
		"joint, one of each set":    {moving, known{2: {Down: true}, 4: {Down: true}}, Tally{2, 0, 0}},
		"joint, two of the old set": {moving, known{2: {Down: true}, 3: {Down: true}}, Tally{3, -1, -1}},
	} {
		if got := CountMembers(&c.members, func(id wire.NodeID) Facts { return c.facts[id] }); got != c.want {
			t.Errorf("%s: %+v, want %+v", name, got, c.want)
		}
	}
}

// A brute-force model tries every set of further failures against Raft's own quorum size. Sets of
// nodes are bit masks.
func TestMarginIsOneLessThanTheFewestFailuresThatStopRaft(t *testing.T) {
	const sets = 1 << 7
	has := func(set uint, id wire.NodeID) bool { return set>>(id-1)&1 == 1 }
	list := func(set uint) (ids []wire.NodeID) {
		for ; set != 0; set &= set - 1 {
			ids = append(ids, wire.NodeID(bits.TrailingZeros(set)+1))
		}
		return ids
	}
	decides := func(set, failed uint) bool {
		return set == 0 || bits.OnesCount(set&^failed) >= quorum.Size(bits.OnesCount(set))
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		incoming, outgoing := 1+rng.UintN(sets-1), rng.UintN(sets)*rng.UintN(2)
		down, uncertain := rng.UintN(sets)&rng.UintN(sets), rng.UintN(sets)&rng.UintN(sets)
		survives := func(failed uint) int {
			fewest := sets
			for more := range uint(sets) {
				if !decides(incoming, failed|more) || !decides(outgoing, failed|more) {
					fewest = min(fewest, bits.OnesCount(more))
				}
			}
			return fewest - 1
		}
		m := wire.Membership{Voters: list(incoming), Outgoing: list(outgoing)}
		got := CountMembers(&m, func(id wire.NodeID) Facts {
			return Facts{Down: has(down, id), Uncertain: has(uncertain, id)}
		})
		margin, sure := survives(down), survives(down|uncertain)
		if max(got.Margin, -1) != margin || max(got.SureMargin, -1) != sure {
			t.Fatalf("%+v with %v down and %v uncertain: %+v, want %d and %d",
				m, list(down), list(uncertain), got, margin, sure)
		}
	}
}
