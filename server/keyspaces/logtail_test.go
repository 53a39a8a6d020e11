//go:build integration

package keyspaces_test

import (
	"bytes"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd/etcdtest"
)

// The survivor is killed before it can learn that the last write is committed.
func TestStaleExportHasTheTailOfTheLog(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
			id := c.Create("a")
			time.Sleep(5 * time.Second)
			leader := c.Leader("a")
			survivor := leader%3 + 1
			put := func(key string) {
				command := mvccwire.Request(mvccwire.OpPut, mvccwire.AppendBytes(nil, 1, []byte(key)))
				_, err := c.Node(leader).Host.Group(id).Propose(t.Context(), command)
				must(t, err)
			}
			put("first-key")
			if snapshot {
				time.Sleep(time.Second)
				_, err := c.Node(survivor).Host.Group(id).Snapshot(t.Context())
				must(t, err)
			}

			c.Kill(6 - leader - survivor)
			put("last-key")
			c.Kill(survivor)
			c.Kill(leader)
			c.Restart(survivor)
			time.Sleep(time.Second)
			for range 2 {
				var file bytes.Buffer
				revision, err := admintest.Of(c.Node(survivor).Host).Lifecycle.ExportRemains(t.Context(), "a", &file)
				if err != nil || revision != 3 || !strings.Contains(file.String(), "first-key") ||
					!strings.Contains(file.String(), "last-key") {
					t.Fatalf("the export lacks a write: revision %d, %v", revision, err)
				}
			}
			if _, revision := c.Node(survivor).Keyspaces.Store().Lookup(id).Latest(); revision >= 3 {
				t.Error("the replica itself has applied the tail")
			}
		})
	}
}

func TestExportWithoutAReplicaNamesTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		id := c.Create("a")
		time.Sleep(5 * time.Second)
		g, _ := c.Node(1).Host.View().FindGroup(id)
		survivor := flotilla.NodeID(1 + 2 + 3 + 4)
		for _, voter := range g.Voters {
			c.Kill(voter)
			survivor -= voter
		}
		time.Sleep(time.Minute)
		_, err := c.Node(survivor).Keyspaces.Snapshot(t.Context(), id)
		if err == nil || !strings.Contains(err.Error(), "can serve this keyspace") {
			t.Error(err)
		}
	})
}
