package protocol

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"flotilla/raft/wire"
)

func TestStagesTravelWithTheKeyspaces(t *testing.T) {
	for name, keyspaces := range map[string][]KeyspaceStatus{
		"none is known": {{Name: "a"}},
		"all are live":  {{Name: "a", Stage: "live"}},
		"mixed": {
			{Name: "a", Stage: "live", Leases: 2},
			{Name: "a-replaced-2", Stage: "replaced", FormerName: "a", Expires: time.Unix(1e9, 0).UTC()},
			{Name: "b"},
		},
	} {
		sent := Status{Keyspaces: keyspaces, KeyspaceTotals: KeyspaceTotals{Count: int64(len(keyspaces))}}
		r := wire.NewReader(appendKeyspaceStats(nil, &sent, len(keyspaces), MaxFrameBytes))
		var got Status
		readKeyspaceStats(r, &got)
		if diff := cmp.Diff(sent.Keyspaces, got.Keyspaces); diff != "" || r.Done() != nil {
			t.Errorf("%s: %v, %s", name, r.Done(), diff)
		}
	}
}
