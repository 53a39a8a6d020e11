//go:build e2e && manual

package integration

import (
	"flag"
	"math"
	"strconv"
	"testing"
)

var foreignBinary = flag.String("foreign", "", "a flotilla of another architecture; scripts/arm64.sh builds and emulates one")

// TestNodeOfAnotherArchitecture runs three nodes, of which one has another architecture. Each node
// takes that place in turn, so each program also opens the files that the other has written.
func TestNodeOfAnotherArchitecture(t *testing.T) {
	if *foreignBinary == "" {
		t.Skip("this test needs a program of another architecture: run scripts/arm64.sh")
	}
	c := prepareCluster(t, 3)
	for _, n := range c.nodes {
		n.etcd = n.Addr
	}
	c.nodes[0].bin = *foreignBinary
	c.startAll(t)
	k := c.newKeyspace(t, "mixed")
	c.fillLarge(t, k)

	var earlier uint32
	for foreign := 1; foreign <= c.Size(); foreign++ {
		if foreign > 1 {
			c.restartWith(t, foreign-1, "")
			c.restartWith(t, foreign, *foreignBinary)
		}
		for leader := 1; leader <= c.Size(); leader++ {
			c.lead(t, k.group, leader)
			c.useAtEveryNode(t, k)
			c.writeWithLease(t, k, leader)
		}
		c.watchLargeRevision(t, k)
		c.mustCommand(t, "group", "snapshot", strconv.FormatUint(k.group, 10))

		hash := c.commonHash(t, k)
		if hash == earlier {
			t.Fatalf("the hash is %d before and after the writes", hash)
		}
		earlier = hash
		t.Logf("node %d is foreign, and all replicas have the hash %d", foreign, hash)
	}
}

// restartWith kills node id, and starts it with another program. "" is the cluster's own.
func (c *testCluster) restartWith(t *testing.T, id int, bin string) {
	t.Helper()
	c.Kill(id)
	c.nodes[id-1].bin = bin
	c.startNode(t, id)
}

// writeWithLease puts a key with a lease whose id needs all 63 bits, and revokes that lease.
func (c *testCluster) writeWithLease(t *testing.T, k keyspace, id int) {
	t.Helper()
	lease := strconv.FormatInt(math.MaxInt64-int64(id), 10)
	c.etcd(t, id, k, "lease/grant", fields{"ID": lease, "TTL": 600})
	c.etcd(t, id, k, "kv/put", fields{"key": []byte("leased"), "value": []byte{0, 0x80, 0xff}, "lease": lease})
	c.etcd(t, id, k, "lease/revoke", fields{"ID": lease})
}

// commonHash returns the hash of k's history, which every replica must give for the latest
// revision.
func (c *testCluster) commonHash(t *testing.T, k keyspace) uint32 {
	t.Helper()
	var hashes []uint32
	for _, id := range k.voters {
		// This read waits until the replica has applied all that is committed.
		revision := c.etcd(t, id, k, "kv/range", fields{"key": []byte("leased")}).Header.Revision
		hashes = append(hashes, c.etcd(t, id, k, "maintenance/hashkv", fields{"revision": revision}).Hash)
	}
	for _, hash := range hashes {
		if hash != hashes[0] {
			t.Fatalf("the replicas at the nodes %v have the hashes %v", k.voters, hashes)
		}
	}
	return hashes[0]
}
