//go:build integration

package disaster_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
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

// useMutableSocket connects c.admin to the survivor anew, and returns its socket.
func (c *lagging) useMutableSocket() *mutableSocket {
	config := c.NativeConfig(1, pki.AllRights())
	socket := &mutableSocket{PacketConn: config.Conn}
	config.Conn = socket
	admin, err := client.Dial(c.t.Context(), config)
	testenv.Must(c.t, err)
	c.t.Cleanup(func() { _ = admin.Close() })
	c.setAdmin(admin)
	return socket
}

func TestRestoresThatLoseTheirConnectionAreRepeated(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		c.put(2, "shop", "late")
		c.put(2, "default", "late")
		c.loseOthers()
		socket := c.useMutableSocket()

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
		_, err := c.recover(t.Context(), disaster.BackupOptions{}, false)
		if err != nil || !wasMute.Load() {
			t.Fatalf("the recovery ends with %v, and the connection was silent: %v", err, wasMute.Load())
		}
		c.expect("shop", "early", "late")
		c.expect("default", "early", "late")
	})
}

// silentRestrictions is a backup whose first call of Restrict meets a silent network.
type silentRestrictions struct {
	*disaster.Bucket
	socket *mutableSocket
	calls  int
}

func (b *silentRestrictions) Restrict(ctx context.Context) ([]string, error) {
	b.calls++
	b.socket.mute.Store(b.calls == 1)
	defer b.socket.mute.Store(false)
	return b.Bucket.Restrict(ctx)
}

func TestRestrictionsThatLoseTheirConnectionAreRepeated(t *testing.T) {
	simulateLagging(t, catalog.Backup{}, nil, func(t *testing.T, c *lagging) {
		testenv.Must(t, c.admin.SetKeyspaceSuspended(t.Context(), "default", true))
		c.put(2, "shop", "late")
		c.loseOthers()
		socket := c.useMutableSocket()
		b := disaster.NewBackup(c.admin, disaster.BackupOptions{Source: backup.Source{TempDir: t.TempDir()}})
		defer b.Close()

		q := disaster.Request{Gone: []flotilla.NodeID{2, 3}, Backup: &silentRestrictions{Bucket: b, socket: socket}}
		_, err := disaster.Recover(t.Context(), c.admin, q)
		testenv.Must(t, err)
		c.expect("shop", "early", "late")
		view := c.Node(1).Host.View()
		id, _ := view.Keyspace("default")
		if g, _ := view.FindGroup(id); !g.Access.Suspended {
			t.Error("the suspension is lost")
		}
	})
}
