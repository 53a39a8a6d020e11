//go:build e2e && upgrade

package integration

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/format/level"
)

// TestMinLevelRollsFromTheLastRelease takes a finalized cluster of the last release forward, back
// and forward again. It keeps its level, and the command of that release works throughout.
func TestMinLevelRollsFromTheLastRelease(t *testing.T) {
	c := startMinLevelCluster(t, oldProgram(t))
	c.rollThereAndBack(t, oldProgram(t), level.Top-1)
}

// minLevelCluster is three nodes with a keyspace. Its commands are those of the program in c.bin.
type minLevelCluster struct {
	*testCluster
	today string // the program of this version
	shop  keyspace
	acked sync.Map // the keys whose put was acknowledged, with their revisions
	puts  atomic.Int64
}

// startMinLevelCluster founds the cluster with the program bin, and writes a key at each node.
func startMinLevelCluster(t *testing.T, bin string) *minLevelCluster {
	t.Helper()
	c := &minLevelCluster{testCluster: prepareCluster(t, 3, "--groups", "1")}
	c.today, c.bin = c.bin, bin
	for _, n := range c.nodes {
		n.etcd, n.bin = n.Addr, bin
	}
	c.startAll(t)
	c.shop = c.newKeyspace(t, "shop")
	for _, n := range c.nodes {
		c.eventually(t, "the first put", func() error { return c.putAndRead(t, n.ID) })
	}
	return c
}

// putAndRead writes a new key at node id, and reads it back.
func (c *minLevelCluster) putAndRead(t *testing.T, id int) error {
	addr, key := c.nodes[id-1].etcd, fmt.Sprint("key/", c.puts.Add(1))
	request := fields{"key": []byte(key)}
	put, err := callEtcd(t.Context(), addr, c.shop.name, "", "kv/put", request)
	if err != nil {
		return fmt.Errorf("put: %w", err)
	}
	c.acked.Store(key, put.Header.Revision)
	got, err := callEtcd(t.Context(), addr, c.shop.name, "", "kv/range", request)
	if err != nil || len(got.Kvs) != 1 {
		return fmt.Errorf("range: %d keys, %v", len(got.Kvs), err)
	}
	return nil
}

// underLoad calls step while clients use the given nodes. No request of theirs may fail.
func (c *minLevelCluster) underLoad(t *testing.T, at []int, step func()) {
	t.Helper()
	var stop atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer stop.Store(true)
	for _, id := range at {
		clients.Go(func() {
			for !stop.Load() {
				if err := c.putAndRead(t, id); err != nil {
					t.Errorf("node %d: %v", id, err)
					return
				}
				time.Sleep(10 * time.Millisecond)
			}
		})
	}

	step()
	enough := c.puts.Load() + 10
	c.eventually(t, "further writes", func() error {
		if now := c.puts.Load(); now < enough && !t.Failed() {
			return fmt.Errorf("%d are missing", enough-now)
		}
		return nil
	})
}

// rollThereAndBack restarts one node after the other with this version, with the program older, and
// with this version again. Each node leads the keyspace when it stops. After each round the cluster
// must be at the level at.
func (c *minLevelCluster) rollThereAndBack(t *testing.T, older string, at level.Level) {
	t.Helper()
	c.bin = older
	for round, bin := range []string{c.today, older, c.today} {
		for _, n := range c.nodes {
			t.Logf("round %d: node %d changes its program", round, n.ID)
			c.lead(t, c.shop.group, n.ID)
			others := slices.DeleteFunc(c.Running(), func(id int) bool { return id == n.ID })
			c.underLoad(t, others, func() {
				must(t, n.Stop(bounded(t)))
				n.bin = bin
				c.startNode(t, n.ID)
			})
		}
		c.wantLevel(t, at)
		c.wantAllKeys(t)
	}

	c.newKeyspace(t, "other")
	c.mustCommand(t, "keyspace", "set", "other", "audit-writes", "on")
	c.mustCommand(t, "keyspace", "delete", "other", "--yes")
	c.mustCommand(t, "snapshot", "save", c.Path("saved.snap"))
	c.eventually(t, "a healthy status", func() error {
		_, err := c.Command("status")
		return err
	})
	c.mustCommand(t, "cluster", "upgrade", "--finalize", "--yes")
	c.wantLevel(t, level.Top)
}

func (c *minLevelCluster) wantLevel(t *testing.T, want level.Level) {
	t.Helper()
	c.eventually(t, "the upgrade level", func() error {
		var upgrade struct{ Level level.Level }
		out, err := c.Command("cluster", "upgrade", "-o", "json")
		err = cmp.Or(err, json.Unmarshal([]byte(out), &upgrade))
		if err == nil && upgrade.Level != want {
			err = fmt.Errorf("it is %d, want %d", upgrade.Level, want)
		}
		return err
	})
}

// wantAllKeys checks that each running node has every acknowledged key, at its revision.
func (c *minLevelCluster) wantAllKeys(t *testing.T) {
	t.Helper()
	for _, id := range c.Running() {
		revisions := map[string]string{}
		for _, kv := range c.etcd(t, id, c.shop, "kv/range", fields{"key": []byte("key/"), "range_end": []byte("key0")}).Kvs {
			revisions[string(kv.Key)] = fmt.Sprint(kv.Revision)
		}
		for key, want := range c.acked.Range {
			if got := revisions[key.(string)]; got != want {
				t.Fatalf("node %d has %s at revision %q, want %s", id, key, got, want)
			}
		}
	}
}
