//go:build integration

package disaster_test

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/recovery/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// mutableSocket drops all packets while it is mute.
type mutableSocket struct {
	net.PacketConn
	mute atomic.Bool
}

func (s *mutableSocket) WriteTo(b []byte, to net.Addr) (int, error) {
	if s.mute.Load() {
		return len(b), nil
	}
	return s.PacketConn.WriteTo(b, to)
}

func (s *mutableSocket) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		if n, from, err := s.PacketConn.ReadFrom(b); err != nil || !s.mute.Load() {
			return n, from, err
		}
	}
}

func TestRestoresThatLoseTheirConnectionAreRepeated(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		c.put(2, "shop", "late")
		c.put(2, "default", "late")
		c.loseOthers()
		config := c.NativeConfig(1, pki.AllRights())
		socket := &mutableSocket{PacketConn: config.Conn}
		config.Conn = socket
		admin, err := client.Dial(t.Context(), config)
		testenv.Must(t, err)
		defer admin.Close()
		c.setAdmin(admin)

		var wasMute atomic.Bool
		go func() {
			for view := range c.Node(1).Host.Topology(t.Context()) {
				if len(view.Imports) > 0 {
					socket.mute.Store(true)
					wasMute.Store(true)
					time.AfterFunc(8*time.Second, func() { socket.mute.Store(false) })
					return
				}
			}
		}()
		_, err = c.recover(t.Context(), disaster.BackupOptions{}, false)
		if err != nil || !wasMute.Load() {
			t.Fatalf("the recovery ends with %v, and the connection was silent: %v", err, wasMute.Load())
		}
		c.expect("shop", "early", "late")
		c.expect("default", "early", "late")
	})
}
