package quictransport

import (
	"slices"
	"testing"
	"time"

	"flotilla/raft/wire"
)

// With real sockets, the kernel's report alone ends the connection to a killed peer, and no other.
func TestICMPRevealsPeerDeath(t *testing.T) {
	w := realNetwork(t)
	longTimeout := func(c *Config) { c.Limits.Silence = time.Hour }
	a := w.node(1, longTimeout)
	b := w.node(2, longTimeout)
	c := w.node(3, longTimeout)
	connectAll(t, a, b, c)
	b.Kill()
	a.rec.wait(t, "the death of node 2", func() bool {
		return slices.Contains(a.rec.peerEvents, peerNotification{2, wire.PeerDied})
	})
	mustSend(t, a, 3, wire.LaneControl, heartbeat(1, 3, 7))
	c.rec.waitContext(t, 1, 7)
	if n := a.rec.count(3, wire.PeerDown); n != 0 {
		t.Errorf("the connection to node 3 ended %d times", n)
	}
}
