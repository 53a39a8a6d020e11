package repair

import (
	"testing"

	"flotilla/internal/testenv"
	"flotilla/raft/wire"
)

func TestGoldenServices(t *testing.T) {
	q := lendRequest{Group: 300, Least: 1 << 40}
	encoded := lendService.Request.Encode(q)
	testenv.Golden(t, lendService.Name, encoded)
	if got, err := lendService.Request.Decode(encoded); got != q || err != nil {
		t.Errorf("%+v is read as %+v, %v", q, got, err)
	}
	testenv.Golden(t, copyService.Name, copyService.Request.Encode(300))
}

func TestLendRequestIsBounded(t *testing.T) {
	for _, q := range [][2]uint64{{wire.MaxNumber + 1, 1}, {1, wire.MaxNumber + 1}} {
		if got, err := lendService.Request.Decode(wire.AppendUint(wire.AppendUint(wire.AppendArray(nil, 2), q[0]), q[1])); err == nil {
			t.Errorf("%+v was accepted", got)
		}
	}
}
