//go:build e2e && upgrade

package integration

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/integration/internal/testbed"
)

// TestUpgradeGate follows a cluster from version 0.2 to level 3. Before that, a node can go back,
// also after a put that level 3 would count exactly. Afterwards the older program is turned away
// from a directory that has passed the gate, from one that has missed it, and from an empty one.
func TestUpgradeGate(t *testing.T) {
	c := startOlderKeyspaceCluster(t, 3)
	k := c.newKeyspace(t, "gate")
	c.etcd(t, 1, k, "kv/put", fields{"key": []byte("k"), "value": []byte("v")})
	restart := func(id int, bin string, wantPassed bool) {
		t.Helper()
		c.stopAndIdentify(t, id)
		v, err := catalog.Inspect(filepath.Join(c.DataDir(id), "catalog.db"), waitTimeout)
		if err != nil || v.Upgraded != wantPassed {
			t.Fatalf("node %d has passed the gate: want %v, %v", id, wantPassed, err)
		}
		c.nodes[id-1].bin = bin
		c.startNode(t, id)
	}
	putAgain := func() {
		c.lead(t, k.group, 1)
		c.etcd(t, 1, k, "kv/put", fields{"key": []byte("k"), "ignore_value": true})
	}
	for id := 1; id <= 3; id++ {
		restart(id, c.bin, false)
	}

	putAgain()
	restart(3, *oldBinary, false)
	putAgain()
	restart(1, c.bin, false)
	restart(3, c.bin, false)
	c.stopAndIdentify(t, 3)
	c.lead(t, 0, 1)
	c.mustCommand(t, "keyspace", "set", k.name, "audit-writes", "on")
	restart(1, c.bin, true)

	c.turnedAway(t, 3, "upgrade the program of node 3")
	c.startNode(t, 3)
	c.stopAndIdentify(t, 3)
	c.turnedAway(t, 3, "has format 5")
	must(t, os.RemoveAll(c.DataDir(3)))
	c.nodes[2].SetOrigin(testbed.Join)
	c.turnedAway(t, 3, "upgrade this node's program, then join")
	c.startNode(t, 3)
}

// turnedAway runs the older program as node id until its log has the reason, and checks that it has
// not become ready.
func (c *testCluster) turnedAway(t *testing.T, id int, reason string) {
	t.Helper()
	n := c.nodes[id-1]
	n.bin = *oldBinary
	must(t, c.Start(id))
	c.eventually(t, "the older program logs: "+reason, func() error {
		log, err := os.ReadFile(c.logPath(id))
		if !strings.Contains(string(log), reason) {
			return errors.Join(errors.New("not in its log"), err)
		}
		return nil
	})
	if _, err := c.Get(id, "/readyz"); err == nil {
		t.Errorf("the older program is ready, although: %s", reason)
	}
	c.Kill(id) // it may have ended by itself
	n.bin = c.bin
}
