package quictransport

import (
	"crypto/x509"
	"errors"
	"sync/atomic"
	"testing"
)

func TestRevokedPeerIsDisconnectedAndRefused(t *testing.T) {
	simulated(t, func(t *testing.T, w *testNetwork) {
		var revoked atomic.Bool
		member := w.node(1, func(c *Config) {
			c.Revoked = func(*x509.Certificate) error {
				if revoked.Load() {
					return errors.New("revoked")
				}
				return nil
			}
		})
		other := w.node(2, nil)
		connectAll(t, member, other)

		revoked.Store(true)
		waitFor(t, "the reason", func() bool {
			return Event{Err: other.Peers()[0].LastError}.Said() == ReasonIdentity
		})
		connections := member.counters.connected.Load()
		after(3 * higherIDDialDelay)
		if member.counters.connected.Load() != connections {
			t.Error("the revoked peer has connected again")
		}

		revoked.Store(false)
		waitFor(t, "a connection", func() bool { return other.Peers()[0].Connected })
	})
}
