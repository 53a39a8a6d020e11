package quictransport

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A short attempt ends by its deadline, and a long one by QUIC's own timer.
func TestDialThatTimesOutNamesTheFirewall(t *testing.T) {
	for _, limit := range []time.Duration{handshakeIdle / 2, 2 * handshakeIdle} {
		simulated(t, func(t *testing.T, w *testNetwork) {
			a := w.node(1, func(c *Config) { c.Limits.Dial = limit })
			must(t, a.SetPeer(2, simAddr(2)))
			after(2 * limit)
			text := fmt.Sprint(a.Peers()[0].LastError)
			if !strings.Contains(text, "firewall blocks UDP port 7400") {
				t.Errorf("with a limit of %v: %s", limit, text)
			}
		})
	}
}
