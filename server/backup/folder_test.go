package backup

import (
	"slices"
	"testing"

	"flotilla/raft/wire"
)

func TestIDOfALifeNamesTheEarlierOnes(t *testing.T) {
	first := wire.ClusterID{recoveryCounterByte: 254, 15: 1}
	second := nextLifeID(first)
	third := nextLifeID(second)
	fourth := nextLifeID(third)
	found := map[wire.ClusterID]foundLife{}
	for _, id := range []wire.ClusterID{
		first, third, fourth, nextLifeID(third), nextLifeID(fourth), newLifeID(),
	} {
		found[id] = foundLife{id: id}
	}
	// the second was never registered
	if got := earlierLives(found, fourth); !slices.Equal(got, []wire.ClusterID{third, first}) {
		t.Errorf("the earlier lives are %v, not %v and %v", got, third, first)
	}
}
