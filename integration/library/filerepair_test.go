//go:build integration

package library_test

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/disktest"
)

var corruptionRounds = flag.Uint64("corruption-rounds", 2, "seeds of TestKeyspaceOutlivesFlippedBitsInEveryFile")

func (k *largeKeyspace) file(id flotilla.NodeID) string {
	return filepath.Join(k.DirOf(id), flotilla.KeyspaceDir, k.id.String()+".tree")
}

// whileStopped stops all nodes, calls change for each, and starts them.
func (k *largeKeyspace) whileStopped(change func(flotilla.NodeID)) {
	for _, step := range []func(flotilla.NodeID){func(id flotilla.NodeID) { k.stops[id]() }, change, k.start} {
		for id := flotilla.NodeID(1); id <= 3; id++ {
			step(id)
		}
	}
}

func (k *largeKeyspace) serializable(id flotilla.NodeID, query []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(k.t.Context(), 30*time.Second)
	defer cancel()
	return k.hosts[id].Group(k.id).Monotonic().QuerySerializable(ctx, query)
}

// No node has a copy, and no log reaches back. Each answer on the way must be the one from before
// the damage, or an error.
func TestKeyspaceOutlivesFlippedBitsInEveryFile(t *testing.T) {
	for seed := range *corruptionRounds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
				flipBitsEverywhere(t, k, rand.New(rand.NewPCG(seed, 0)))
			})
		})
	}
}

func flipBitsEverywhere(t *testing.T, k *largeKeyspace, random *rand.Rand) {
	k.awaitAllKeys(1, 2, 3)
	want := map[string][]byte{}
	for _, q := range [][]byte{etcdRequest(mvccwire.OpRange, "k", "l"), mvccwire.Request(mvccwire.OpHash, nil)} {
		answer, err := k.serializable(1, q)
		check(t, err)
		want[string(q)] = answer
	}

	census := disktest.IntactEntries{}
	k.whileStopped(func(id flotilla.NodeID) {
		for _, path := range k.snapshotFiles(id) {
			check(t, os.Remove(path))
		}
		before, err := os.ReadFile(k.file(id))
		check(t, err)
		layout := disktest.ReadLayout(before)
		after := layout.Flip(before, random)
		t.Logf("node %d is hit in %q", id, layout.Hits(before, after))
		census.Add(before, after)
		check(t, os.WriteFile(k.file(id), after, 0o600))
	})
	// of fake time
	for began := time.Now(); time.Since(began) < 2*time.Minute; time.Sleep(200 * time.Millisecond) {
		for id := range k.hosts {
			k.probes[id].ScrubPass(t.Context())
		}
		intact := true
		for id, h := range k.hosts {
			for q, answer := range want {
				got, err := k.serializable(id, []byte(q))
				if err == nil && !bytes.Equal(got, answer) {
					t.Fatalf("node %d gives a wrong answer to %q", id, q)
				}
				s, here := h.Replica(k.id)
				intact = intact && err == nil && here && s.Err == nil && s.Leader != 0
			}
		}
		if intact {
			return
		}
	}

	if census.AllIntact() {
		t.Fatal("each record is intact somewhere, and the keyspace is not back")
	}
	t.Log("a record was hit in every file, so the keyspace rightly stays out of service")
}

func TestVolumeThatIsMountedLateIsUsed(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		volume := func(id flotilla.NodeID) string { return filepath.Dir(k.file(id)) }
		k.whileStopped(func(id flotilla.NodeID) { check(t, os.Rename(volume(id), volume(id)+"-away")) })
		time.Sleep(20 * time.Second) // of fake time, for failed attempts
		for id := range k.hosts {
			check(t, os.Rename(volume(id)+"-away", volume(id)))
		}
		k.awaitAllKeys(1, 2, 3)
	})
}

// Node 2 has shown all keys. It comes back without its file, and reaches only a voter that lacks
// half of them.
func TestReadDoesNotGoBackWhileTheReplicaIsOutOfService(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.leaveBehind(1)
		k.awaitAllKeys(2, 3)
		k.stops[3]()
		k.restartWithoutFile(2)
		k.start(1)
		time.Sleep(5 * time.Second) // of fake time, until the two are connected
		got, err := k.serializable(2, etcdRequest(mvccwire.OpRange, "k", "l"))
		if n := bytes.Count(got, []byte("value ")); err == nil && n != k.keys {
			t.Errorf("node 2 has shown %d keys, and now shows %d", k.keys, n)
		}
	})
}

// The file was set aside after a transient read error, and the copies are gone.
func TestSoleReplicaRecoversItsQuarantinedFile(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 4 << 10 }
		k := &largeKeyspace{testCluster: c, stops: map[flotilla.NodeID]func(){}}
		k.start(1)
		defer func() { k.stops[1]() }()

		c.awaitReady(1)
		var err error
		k.id, err = c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		for ; err == nil && k.keys < 80; k.keys++ {
			_, err = propose(c.hosts[1], k.id, string(etcdRequest(
				mvccwire.OpPut, fmt.Sprint("k", k.keys), fmt.Sprintf("value %-500d", 0),
			)))
			time.Sleep(20 * time.Millisecond) // of fake time, for the snapshots
		}

		check(t, err)
		k.stops[1]()
		check(t, os.RemoveAll(filepath.Dir(k.snapshotFiles(1)[0])))
		check(t, os.Rename(k.file(1), k.file(1)+".damaged"))
		k.start(1)
		if s, _ := c.hosts[1].Replica(k.id); s.Err == nil {
			t.Fatal("the replica does not need its file")
		}
		k.awaitAllKeys(1)
	})
}
