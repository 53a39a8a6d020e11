//go:build integration

package library_test

import (
	"bytes"
	"context"
	"testing"
	"time"

	"flotilla"
)

// The leader's machine sends 320 kbit/s to both followers together, or a follower's does to the
// leader. The value must cross once for each receiver, and nobody may lose patience meanwhile.
func TestLargeCommandCrossesAThinPath(t *testing.T) {
	const size, rate = 1_000_000, 40_000
	one := append(bytes.Repeat([]byte("0"), size), '1')
	for name, crossings := range map[string]time.Duration{"at the leader": 2, "at a follower": 1} {
		t.Run(name, func(t *testing.T) {
			farApart(t, func(t *testing.T, c *testCluster, sender, follower *flotilla.Host) {
				if crossings == 1 {
					sender = follower
				}
				c.Net.Limit(sender.Addr(), rate)
				ctx, cancel := context.WithTimeout(t.Context(), crossings*size/rate*time.Second*3/2)
				defer cancel()
				_, err := sender.Group(1).Propose(ctx, one)
				check(t, err)
				for _, h := range c.hosts {
					if got, closed := sum(t, h, 1), h.Stats().Transport.Closed; got != 1 || len(closed) > 0 {
						t.Errorf("node %d has the sum %d, and has closed %v", h.NodeID(), got, closed)
					}
				}
			})
		})
	}
}
