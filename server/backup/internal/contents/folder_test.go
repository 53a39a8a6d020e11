package contents

import (
	"slices"
	"testing"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

func TestIDOfATimelineNamesTheEarlierOnes(t *testing.T) {
	first := wire.ClusterID{records.RecoveryCounterByte: 254, 15: 1}
	second := records.NextTimelineID(first)
	third := records.NextTimelineID(second)
	fourth := records.NextTimelineID(third)
	found := map[wire.ClusterID]FoundTimeline{}
	for _, id := range []wire.ClusterID{
		first, third, fourth, records.NextTimelineID(third), records.NextTimelineID(fourth), records.NewTimelineID(),
	} {
		found[id] = FoundTimeline{ID: id}
	}
	// the second was never registered
	if got := EarlierTimelines(found, fourth); !slices.Equal(got, []wire.ClusterID{third, first}) {
		t.Errorf("the earlier lives are %v, not %v and %v", got, third, first)
	}
}
