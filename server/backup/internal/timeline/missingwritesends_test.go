//go:build integration

package timeline

import (
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

func TestARecoveryReportsTheKeyspaceThatTheLostNodesHadKept(t *testing.T) {
	view := &catalog.View{}
	view.Groups = []catalog.Group{{Access: catalog.Access{Former: []string{"a"}}}, {ID: 5, Deleted: true}}
	e := records.MissingWritesEntry{End: records.Extent{Name: "a", Group: 5}, SameCluster: true, Kept: true}
	if got := (lossJudge{view: view}).judge(e, &earlierTimeline{isRecoveredFrom: true}); got != lossConfirmed {
		t.Errorf("the verdict is %d", got)
	}
}

func TestARestoredClusterWhoseLogIsCompactedGoesByTheKeys(t *testing.T) {
	const at = 1_800_000_000_000
	e := records.MissingWritesEntry{End: records.Extent{
		Kind:     records.KindChanges,
		Name:     "a",
		Group:    5,
		To:       9,
		Revision: 5,
		Last:     at,
	}}
	for _, tc := range []struct {
		precedes, hasKey bool
		want             lossVerdict
	}{{true, false, lossUnlikely}, {false, true, lossUnlikely}, {false, false, lossPossible}} {
		j := lossJudge{view: &catalog.View{}, hasKey: func(wire.GroupID, int64) (bool, error) { return tc.hasKey, nil }}
		j.view.Epoch = wire.MaxNumber
		log := leaderEntry{Group: 5, Index: 9, Revision: 1 << 60, Compacted: true, Precedes: tc.precedes}
		if got := j.judgeKeyspace(e, &earlierTimeline{}, log); got != tc.want {
			t.Errorf("%+v: the verdict is %d", tc, got)
		}
	}
}
