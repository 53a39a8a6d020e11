//go:build e2e && upgrade

package integration

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strconv"
	"testing"
)

// startOlderKeyspaceCluster starts nodes of the older program, each with an etcd port. The
// cluster's own bin stays the new program.
func startOlderKeyspaceCluster(t *testing.T, nodes int, serveFlags ...string) *testCluster {
	t.Helper()
	c := prepareCluster(t, nodes, serveFlags...)
	for _, n := range c.nodes {
		n.etcd, n.bin = n.Addr, oldProgram(t)
	}
	c.startAll(t)
	return c
}

// TestKeyspacesDuringUpgrade upgrades four nodes one by one. A keyspace has three replicas, so its
// voters go through every mix of versions, and one node serves it without a replica. At each step
// the keyspaces are used at every node, under the first voter and under the last, and groups are
// deleted.
func TestKeyspacesDuringUpgrade(t *testing.T) {
	c := startOlderKeyspaceCluster(t, 4)
	spaces := []keyspace{c.keyspaceWithout(t, 1), c.keyspaceWithout(t, 4)}
	for _, k := range spaces {
		c.fillLarge(t, k)
		c.etcd(t, 1, k, "kv/put", fields{"key": []byte("first"), "value": []byte(k.name)})
		c.mustCommand(t, "group", "snapshot", strconv.FormatUint(k.group, 10))
	}

	for upgraded := 1; upgraded <= c.Size(); upgraded++ {
		c.stopAndIdentify(t, upgraded)
		c.nodes[upgraded-1].bin = c.bin
		c.startNode(t, upgraded)
		c.surveysAll(t, upgraded)
		for _, k := range spaces {
			t.Logf("%d upgraded: keyspace %s on %v", upgraded, k.name, k.voters)
			for _, leader := range []int{k.voters[0], k.voters[2]} {
				c.lead(t, k.group, leader)
				c.useAtEveryNode(t, k)
			}
			c.watchLargeRevision(t, k)
		}
		if upgraded < c.Size() {
			c.deleteInMixedCluster(t, upgraded)
			c.restoreInMixedCluster(t, upgraded)
		}
	}

	for _, k := range spaces {
		got := c.etcd(t, 1, k, "kv/range", fields{"key": []byte("first")}).Kvs
		if len(got) != 1 || string(got[0].Value) != k.name {
			t.Errorf("what the older version stored in %s reads %v", k.name, got)
		}
	}
}

// restoreInMixedCluster deletes a keyspace and restores it, once through each node. An upgraded
// node gives the name only to data that is known to be its tenant's, and an older one cannot be
// told so.
func (c *testCluster) restoreInMixedCluster(t *testing.T, upgraded int) {
	t.Helper()
	name := fmt.Sprint("returning-", upgraded)
	c.newKeyspace(t, name)
	for _, node := range c.nodes {
		// During an upgrade, only a file with the name's last keyspace shows its tenant.
		file := filepath.Join(t.TempDir(), "saved.snap")
		c.mustCommand(t, "snapshot", "save", file)
		at := []string{"--yes", "--endpoints", node.Peer, "--tls-dir", c.AdminCertificate()}
		for _, args := range [][]string{{"keyspace", "delete", name}, {"keyspace", "restore", name, "--from", file}} {
			_, err := run(c.bin, append(args, at...)...)
			must(t, err)
		}
	}
}

// deleteInMixedCluster deletes a keyspace and a group for each pair of versions at the leader and
// at the node that is asked. Every node must end up ready and without those replicas.
func (c *testCluster) deleteInMixedCluster(t *testing.T, upgraded int) {
	t.Helper()
	var deleted []uint64
	for _, asked := range []int{1, c.Size()} {
		for _, place := range []int{0, 2} {
			remove := func(group uint64, leader int, args ...string) {
				t.Logf("%d upgraded: node %d is asked to %v, led by node %d", upgraded, asked, args, leader)
				c.lead(t, group, leader)
				deleted = append(deleted, group)
				_, err := run(c.bin, append(
					args, "--endpoints", c.nodes[asked-1].Peer, "--tls-dir", c.AdminCertificate(),
				)...)
				must(t, err)
			}
			k := c.newKeyspace(t, fmt.Sprintf("doomed-%d-%d-%d", upgraded, asked, place))
			c.etcd(t, k.voters[0], k, "kv/put", fields{"key": []byte("k")})
			// so that there are files to remove
			c.mustCommand(t, "group", "snapshot", strconv.FormatUint(k.group, 10))
			remove(k.group, k.voters[place], "keyspace", "delete", k.name, "--yes")

			var made struct{ ID uint64 }
			out := c.mustCommand(t, "group", "create", "--voters", "1,2,4", "-o", "json")
			if json.Unmarshal([]byte(out), &made) != nil {
				t.Fatalf("group create printed %s", out)
			}
			remove(made.ID, []int{1, 2, 4}[place], "group", "delete", strconv.FormatUint(made.ID, 10))
		}
	}

	for id := 1; id <= c.Size(); id++ {
		c.eventually(t, fmt.Sprintf("node %d is ready and rid of the deleted replicas", id), func() error {
			if n, err := c.Metric(id, "flotilla_quarantined_groups"); err != nil || n != 0 {
				return fmt.Errorf("%v replicas, %v", n, err)
			}
			for _, group := range deleted {
				for _, pattern := range []string{"keyspaces/%d.*", "snap/%d/*"} {
					left, _ := filepath.Glob(filepath.Join(c.DataDir(id), fmt.Sprintf(pattern, group)))
					if len(left) > 0 {
						return fmt.Errorf("%v is left", left)
					}
				}
			}
			_, err := c.Get(id, "/readyz")
			return err
		})
		c.surveysAll(t, id)
	}
}
