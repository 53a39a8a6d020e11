package detour

import (
	"net"
	"testing"
)

// A path that loses packets keeps its connection without the third node, and still asks for one.
func TestDeadThirdNodeIsNotReportedForLong(t *testing.T) {
	r := NewRouter()
	r.Attach(&net.UDPConn{}) // The envelopes stay in the queue.
	toPeer, _ := hopPair(t, 2)
	toThird, _ := hopPair(t, 3)
	r.Connected(2, &net.UDPAddr{Port: 2}, toPeer)
	r.Connected(3, &net.UDPAddr{Port: 3}, toThird)
	lossy, third := r.paths[2], r.paths[3]
	tickWithLoss := func() {
		lossy.heard.Store(true)
		lossy.accusedAt = r.now
		r.Tick(false)
	}

	for range settleTime {
		third.heard.Store(true)
		lossy.ways.isBetter = true
		lossy.noteEnvelope(third, r.now)
		tickWithLoss()
	}
	if got := r.Detours(); len(got) != 1 {
		t.Fatalf("while the third node runs, the detours are %v", got)
	}

	r.Disconnected(3)
	for range holdTime {
		tickWithLoss()
	}
	if got := r.Detours(); len(got) != 0 {
		t.Errorf("after its death, the detours are %v", got)
	}
}
