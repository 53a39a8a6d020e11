//go:build integration

package library_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/host/hooks"
)

// fakeKeyspaceStore stands in for package server/keyspaces. The node is low on disk space once
// sizes is set.
type fakeKeyspaceStore struct {
	hooks.Keyspaces
	sizes atomic.Pointer[map[flotilla.GroupID]int64]
}

func (k *fakeKeyspaceStore) ShortOfRoom() map[flotilla.GroupID]int64 {
	if sizes := k.sizes.Load(); sizes != nil {
		return *sizes
	}
	return nil
}

// No write is needed for a node to give back the log and the snapshots that a keyspace has
// outlived.
func TestNodeThatIsLowOnSpaceFreesIt(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		k := &fakeKeyspaceStore{Keyspaces: newFakeKeyspaces()}
		c.change = func(cfg *flotilla.Config) {
			withKeyspaces(cfg)
			cfg.Keyspaces = k
		}
		c.openAll()
		h := c.hosts[1]
		id := createKeyspace(t, h, "a")
		for range 2 {
			for range 6 {
				_, err := h.Group(id).Propose(t.Context(), []byte(strings.Repeat("x", 1<<20)))
				check(t, err)
			}
			_, err := c.probes[1].MakeSnapshot(t.Context(), id)
			check(t, err)
		}

		_, err := h.Group(id).Propose(t.Context(), []byte("y"))
		check(t, err)
		k.sizes.Store(&map[flotilla.GroupID]int64{id: 12 << 20})
		sleepFor(t, 3*time.Second)
		if u := h.DiskUsage(); u.Log > 1<<20 || u.Snapshots > 13<<20 {
			t.Errorf("%d bytes of log and %d of snapshots for a keyspace of 12 MiB", u.Log, u.Snapshots)
		}
	})
}
