package hashcheck

import (
	"testing"

	"flotilla/internal/testutil/peerrpctest"
)

func TestGoldenService(t *testing.T) {
	v := vote{Node: 2, Index: 9, Format: "f", Sum: "ab"}
	peerrpctest.Golden(t, service, "flotilla.check",
		request{Step: stepEnd, Group: 300, Round: 7, After: 8, Votes: []vote{v}}, "960104cd012c070891940209a166a26162",
		reply{Status: hashed, Bytes: 200, Vote: v}, "940105ccc8940209a166a26162")
}
