//go:build e2e && upgrade

package integration

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

var oldBinary = flag.String("old", "", "the program of the last release; scripts/upgrade.sh builds it")

func oldProgram(t *testing.T) string {
	t.Helper()
	if *oldBinary == "" {
		t.Fatal("this test needs an older program: run scripts/upgrade.sh")
	}
	return *oldBinary
}

// TestRollingUpgrade upgrades three nodes of the last release one by one, under load. After each
// step every node is down once, so every pair of nodes has to form a majority. The node that was
// down catches up by a snapshot. No node loses its data directory, and no acknowledged write is
// lost. The load uses the new client; commands use the old one.
func TestRollingUpgrade(t *testing.T) {
	c := prepareCluster(t, 3, snapshotFlags...)
	newBinary := c.bin
	c.bin = oldProgram(t)
	c.startAll(t)
	writes := new(WriteLoad)
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()

	stores := paced(c.dialAll(t))
	wg.Go(func() { writes.Fill(load, stores, 4, "upgrade", 0) })
	c.awaitWrites(t, writes, 100)

	// If one node differs from both others, its snapshots come from the other version. The key is
	// the number of upgraded nodes.
	odd := map[int]int{1: 1, 2: 3}
	identities := map[int]catalog.Identity{}
	for upgraded := 1; upgraded <= c.Size(); upgraded++ {
		identities[upgraded] = c.stopAndIdentify(t, upgraded)
		c.nodes[upgraded-1].bin = newBinary
		c.startNode(t, upgraded)
		c.surveysAll(t, upgraded)
		for id := 1; id <= c.Size(); id++ {
			t.Logf("%d upgraded: node %d is killed", upgraded, id)
			c.awaitSettled(t, 3, 1, 2, 3)
			c.writeWhileDown(t, writes, id, 100, fmt.Sprintf("%d-without-%d", upgraded, id))
			c.leadInTurn(t, writes)
			groups := []uint64{1}
			if id == odd[upgraded] {
				c.fillMetadata(t)
				groups = append(groups, 0)
			}
			c.startBehind(t, id, groups)
		}

		t.Logf("%d upgraded: all nodes are killed", upgraded)
		before := c.termsAndEpoch(t)
		c.Kill()
		c.startAll(t)
		c.awaitWrites(t, writes, 20)
		c.termsAndEpoch(t).mustFollow(t, before)
	}

	stop()
	wg.Wait()

	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	must(t, writes.Verify(ctx, c.dialAll(t)))
	c.sameState(t, 1)
	for id, was := range identities {
		if now := c.stopAndIdentify(t, id); now.Generation != was.Generation {
			t.Errorf("node %d replaced its data directory: generation %v, was %v", id, now.Generation, was.Generation)
		}
	}
	acked, unsure, refused := writes.Counts()
	t.Logf("%d acknowledged writes there, %d unknown, %d refused", acked, unsure, refused)
}

// surveysAll waits until node id has a report on every replica, whatever the version of its node.
func (c *testCluster) surveysAll(t *testing.T, id int) {
	t.Helper()
	c.eventually(t, "a healthy survey", func() error {
		body, err := c.Get(id, "/v1/status")
		if err == nil &&
			(!strings.Contains(body, `"verdict":"healthy"`) || strings.Contains(body, `"state":"unknown"`)) {
			err = fmt.Errorf("node %d says %s", id, body)
		}
		return err
	})
}

// stopAndIdentify stops a node with SIGTERM and reads the identity of its data directory.
func (c *testCluster) stopAndIdentify(t *testing.T, id int) catalog.Identity {
	t.Helper()
	must(t, c.nodes[id-1].Stop(bounded(t)))
	state, err := catalog.Inspect(filepath.Join(c.DataDir(id), "catalog.db"), waitTimeout)
	must(t, err)
	return state.Identity
}

// leadInTurn makes each running node the leader of both groups, and waits for writes under it.
func (c *testCluster) leadInTurn(t *testing.T, writes *WriteLoad) {
	t.Helper()
	for _, id := range c.Running() {
		for _, group := range []string{"0", "1"} {
			_, err := c.Command("group", "transfer", group, strconv.Itoa(id))
			must(t, err)
		}
		c.awaitWrites(t, writes, 20)
	}
}

// fillMetadata creates and deletes groups until the running nodes have dropped the present end of
// group 0's log.
func (c *testCluster) fillMetadata(t *testing.T) {
	t.Helper()
	admin := c.dialAll(t).(kvStore).c
	// a group with a replica at the dead node would take an election timeout
	var running []wire.NodeID
	for _, id := range c.Running() {
		running = append(running, wire.NodeID(id))
	}

	for range 2 { // the log behind the first snapshot may be kept as its tail
		c.snapshotPastCommit(t, 0, func() {
			ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
			defer cancel()
			var all sync.WaitGroup
			for range 20 {
				all.Go(func() {
					group, err := admin.CreateGroup(ctx, "", running)
					if err == nil {
						err = admin.DeleteGroup(ctx, group)
					}
					testenv.NoError(t, err)
				})
			}
			all.Wait()
		})
	}
}

// startBehind starts a node and waits until it has installed a snapshot of each group.
func (c *testCluster) startBehind(t *testing.T, id int, groups []uint64) {
	t.Helper()
	before := map[uint64]uint64{}
	for _, group := range groups {
		before[group] = c.lastSnapshot(t, id, group, "installed")
	}
	c.startNode(t, id)
	for group, index := range before {
		c.eventually(t, fmt.Sprintf("node %d installs a snapshot of group %d", id, group), func() error {
			if c.lastSnapshot(t, id, group, "installed") == index {
				return fmt.Errorf("none after index %d", index)
			}
			return nil
		})
	}
	c.caughtUp(t, id)
}
