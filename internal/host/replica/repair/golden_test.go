package repair

import (
	"testing"

	"flotilla/internal/testutil/peerrpctest"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

func TestGoldenServices(t *testing.T) {
	peerrpctest.Golden(
		t,
		stateService,
		"flotilla.lend",
		stateRequest{Group: 300, MinIndex: 1 << 40},
		"92cd012ccf0000010000000000",
		peerrpc.None{},
		"",
	)
	peerrpctest.Golden(
		t,
		chunkService,
		"flotilla.mend",
		chunkRequest{Group: 300, Request: []byte{7}},
		"92cd012cc40107",
		[]byte{8},
		"08",
	)
	peerrpctest.Golden(t, copyService, "flotilla.copy", 300, "cd012c", peerrpc.None{}, "")
}

func TestStateRequestIsBounded(t *testing.T) {
	for _, q := range [][2]uint64{{wire.MaxNumber + 1, 1}, {1, wire.MaxNumber + 1}} {
		got, err := stateService.Request.Decode(wire.AppendUint(wire.AppendUint(wire.AppendArray(nil, 2), q[0]), q[1]))
		if err == nil {
			t.Errorf("%+v was accepted", got)
		}
	}
}
