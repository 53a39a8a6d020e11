package host

import (
	"testing"

	"flotilla/internal/testutil/peerrpctest"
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
	if loadService != "flotilla.weigh" { // package steward checks its bytes
		t.Errorf("the service flotilla.weigh is now called %s", loadService)
	}
}
