package library_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/probe"
)

// A node that gets group 0's state from a snapshot does all that it would do after applying the
// commands: the fence rises and stays up, peers are dialled, listeners are notified, and its own
// removal ends it.
func TestMetadataRestoredFromASnapshot(t *testing.T) {
	simulated(t, 2, func(t *testing.T, c *testCluster) {
		c.openAll()
		h := c.hosts[1]
		if s, err := c.probes[1].MakeSnapshot(t.Context(), 0); err != nil || s.Index < h.View().Applied {
			t.Fatalf("snapshot of group 0 at %d, applied %d: %v", s.Index, h.View().Applied, err)
		}

		c.close(2) // nothing is applied any more
		notified := make(chan flotilla.Epoch, 100)
		go func() {
			for v := range h.Topology(t.Context()) {
				notified <- v.Epoch
			}
		}()
		<-notified
		before := *h.View()
		next := before
		next.Epoch = before.Epoch + 7
		next.EpochTerm = before.EpochTerm + 7
		next.Topology.Version = before.Topology.Version + 1
		check(t, c.restoreMetadata(1, before.Applied+100, &next))
		if h.Epoch() != next.Epoch || h.View().Applied != before.Applied+100 {
			t.Errorf("epoch %d, applied %d", h.Epoch(), h.View().Applied)
		}

		select {
		case e := <-notified:
			if e != next.Epoch {
				t.Errorf("notified of epoch %d", e)
			}
		case <-time.After(time.Second):
			t.Error("nothing was reported")
		}

		err := c.restoreMetadata(1, before.Applied+101, &before)
		if !errors.Is(err, catalog.ErrOlder) || h.Epoch() != next.Epoch {
			t.Errorf("an older state: %v, epoch %d", err, h.Epoch())
		}

		select {
		case <-h.Failed():
			t.Fatal(h.Err())
		default:
		}

		next.Topology.Version++
		next.Topology.Nodes = slices.Clone(next.Topology.Nodes)
		next.Topology.Nodes[0].State = catalog.NodeRemoved
		check(t, c.restoreMetadata(1, before.Applied+200, &next))
		select {
		case <-h.Failed():
		case <-time.After(time.Second):
		}
		if !errors.Is(h.Err(), flotilla.ErrRemoved) {
			t.Errorf("a node that finds itself removed: %v", h.Err())
		}

		c.close(1)
		stored, err := catalog.Inspect(c.DirOf(1)+"/catalog.db", time.Second)
		check(t, err)
		if stored.Epoch != next.Epoch || stored.Applied != before.Applied+200 {
			t.Errorf("on disk: epoch %d, applied %d", stored.Epoch, stored.Applied)
		}
	})
}

// A node whose disk has no space for what group 0 has committed keeps serving its data groups,
// gives no wrong answer and halts nothing. Once there is space, it catches up without a restart.
func TestCatalogWithoutSpace(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		var full atomic.Bool
		c.withCatalogDiskFull(3, &full)
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		node, before := c.hosts[3], c.hosts[3].Epoch()
		eventually(t, "the node leads group 1, and is to", func() bool {
			return node.Group(1).TransferLeader(t.Context(), 3) == nil && node.Status().Groups[1].Leader == 3
		})
		full.Store(true)
		c.makeMetaLeader(2, 1)
		c.makeMetaLeader(1, 2)
		sleepFor(t, 5*time.Second)
		if now := node.Epoch(); now != before || node.Err() != nil || node.Stats().Engine.Quarantined != 0 {
			t.Errorf("without space: epoch %d, then %d; %v; %d groups quarantined",
				before, now, node.Err(), node.Stats().Engine.Quarantined)
		}

		// data groups have their own terms and go on; what is forwarded to others waits
		add(t, node, 1, 5)
		full.Store(false)
		eventually(t, "the node has the epoch of the others", func() bool {
			return node.Epoch() == c.hosts[1].Epoch() && node.Epoch() >= before+2
		})
		c.makeMetaLeader(3, 1, 2)
	})
}

// sleepFor lets d of a bubble's time pass.
func sleepFor(t testing.TB, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	<-ctx.Done()
}

// If group 0 has committed a command that the node cannot store, the caller must get an unknown
// outcome. After a definite refusal, an administrator would ask another node, and create
// two groups.
func TestCommittedButUnstoredCommandHasUnknownOutcome(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		var full atomic.Bool
		c.withCatalogDiskFull(3, &full)
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		full.Store(true)
		before := len(c.hosts[1].Groups())
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		_, err := c.hosts[3].Admin().CreateGroup(ctx, "", nil)
		made := len(c.hosts[1].Groups()) - before
		if made != 1 || flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome {
			t.Errorf("%d groups were made, and the caller gets %v", made, err)
		}
		full.Store(false)
		eventually(t, "the node knows the group", func() bool { return len(c.hosts[3].Groups()) == before+1 })
	})
}

func TestNodeFailsWithItsCatalog(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		check(t, os.Truncate(filepath.Join(c.DirOf(3), "catalog.db"), int64(2*os.Getpagesize())))
		eventually(t, "node 4 is announced", func() bool {
			return c.hosts[1].Admin().AddNode(t.Context(), 4, "127.0.0.1:9") == nil
		})
		eventually(t, "node 3 has failed", func() bool { return errors.Is(c.hosts[3].Err(), catalog.ErrFenced) })
	})
}

// withCatalogDiskFull makes the disk of a node's catalog full whenever full returns true, from the
// next open on.
func (c *testCluster) withCatalogDiskFull(id flotilla.NodeID, full *atomic.Bool) {
	c.probes[id] = &probe.Node{CatalogSpace: func(string) (int64, error) {
		if full.Load() {
			return 1 << 20, nil
		}
		return 1 << 40, nil
	}}
}

// restoreMetadata has the machine of group 0 at node id take over view as of index at.
func (c *testCluster) restoreMetadata(id flotilla.NodeID, at flotilla.Index, view *catalog.View) error {
	var state bytes.Buffer
	_, err := view.WriteState(&state)
	check(c.t, err)
	return c.probes[id].RestoreMetadata(at, &state)
}
