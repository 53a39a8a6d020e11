package backup

import (
	"slices"
	"testing"

	"flotilla/raft/wire"
)

func TestIDOfALifeNamesTheEarlierOnes(t *testing.T) {
	first := wire.ClusterID{generationByte: 254, 15: 1}
	second := nextIncarnationID(first)
	third := nextIncarnationID(second)
	fourth := nextIncarnationID(third)
	found := map[wire.ClusterID]foundIncarnation{}
	for _, id := range []wire.ClusterID{
		first, third, fourth, nextIncarnationID(third), nextIncarnationID(fourth), newIncarnationID(),
	} {
		found[id] = foundIncarnation{id: id}
	}
	// the second was never registered
	if got := earlierLives(found, fourth); !slices.Equal(got, []wire.ClusterID{third, first}) {
		t.Errorf("the earlier lives are %v, not %v and %v", got, third, first)
	}
}
