package keyspaces

import (
	"testing"
	"time"

	"flotilla"
)

func TestOnlyThePeersThatARequestNeedsCountAsItsWait(t *testing.T) {
	const self, near, far, down = 1, 2, 3, 4
	w := waits{roundTrips: map[flotilla.NodeID]time.Duration{self: 0, near: 2, far: 80}}
	for _, c := range []struct {
		voters []flotilla.NodeID
		leader flotilla.NodeID
		want   time.Duration
	}{
		{[]flotilla.NodeID{self}, self, 0},
		{[]flotilla.NodeID{self, near, far}, self, 2},
		{[]flotilla.NodeID{self, near, far}, far, 82},
		{[]flotilla.NodeID{self, far, down}, self, 80},
		{[]flotilla.NodeID{near, far, down}, 0, 80},
		{nil, 0, 0},
	} {
		if got := w.forPeers(c.voters, c.leader); got != c.want {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}
