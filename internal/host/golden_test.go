package host

import (
	"testing"

	"flotilla/internal/host/feed"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/raft/wire"
)

func TestGoldenServices(t *testing.T) {
	reply := positionReply{Leader: 0, Term: 200, Commit: 1 << 40, Applied: 1 << 16}
	peerrpctest.Golden(
		t,
		positionService,
		"flotilla.position",
		300,
		"cd012c",
		reply,
		"9400ccc8cf0000010000000000ce00010000",
	)
	peerrpctest.Golden(
		t,
		changesService,
		"flotilla.changes",
		changesRequest{After: feed.Cursor{Group: 1, Index: 2, Term: 3}, Wait: true},
		"9393010203c3c2",
		changesReply{
			Finding: foundEntries,
			Entries: []wire.Entry{{Term: 4, Index: 3, Kind: wire.EntryData, Data: []byte{9}}},
		},
		"92019194040302c40109",
	)
	if loadService != "flotilla.weigh" { // package steward checks its bytes
		t.Errorf("the service flotilla.weigh is now called %s", loadService)
	}
}
