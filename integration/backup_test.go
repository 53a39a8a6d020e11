//go:build e2e

package integration

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/internal/testutil/history"
	"flotilla/internal/testutil/testenv"
)

// savedSnapshot is what snapshot save prints.
type savedSnapshot struct {
	File      string `json:"file"`
	ClusterID string `json:"cluster_id"`
	Epoch     uint64 `json:"epoch"`
	Groups    []struct {
		ID    uint64 `json:"id"`
		Bytes uint64 `json:"bytes"`
	} `json:"groups"`
}

// save saves a snapshot of the running cluster to a new file.
func (c *testCluster) save(t *testing.T, name string) (s savedSnapshot) {
	t.Helper()
	out, err := c.Command("snapshot", "save", filepath.Join(c.Dir, name))
	if err == nil {
		err = json.Unmarshal([]byte(out), &s)
	}
	if err != nil {
		t.Fatalf("save: %v\n%s", err, out)
	}
	return s
}

// contents returns all keys with their values and revisions.
func (c *testCluster) contents(t *testing.T) string {
	t.Helper()
	out, err := c.Command("kv", "scan", "")
	must(t, err)
	return out
}

// restoredFrom starts n nodes with the contents of a file; the first have the addresses given.
func restoredFrom(t *testing.T, old *testCluster, file string, n int, addrs ...string) *testCluster {
	t.Helper()
	c := newTestCluster(t, old.CertDir, n)
	for i, addr := range addrs {
		c.nodes[i].Peer = addr
	}
	must(t, c.Restore(bounded(t), file))
	c.startAll(t)
	var members []int
	for _, node := range c.nodes {
		members = append(members, node.ID)
	}
	c.awaitSettled(t, min(n, 3), members...)
	return c
}

// lowestEpoch returns the lowest epoch that any node reports.
func (c *testCluster) lowestEpoch(t *testing.T) uint64 {
	t.Helper()
	lowest := ^uint64(0)
	for id := 1; id <= c.Size(); id++ {
		st, err := c.Status(id)
		must(t, err)
		lowest = min(lowest, st.Epoch)
	}
	return lowest
}

// TestSaveUnderLoadAndRestore: three nodes are saved while they are written to and restored as
// three others: everything acknowledged before the command is there, at the same revisions, and
// whatever else is there was written; epochs are higher; the new cluster takes writes; and a node
// of the old one, which finds the new ones where its own peers were, is refused by them and
// never serves.
func TestSaveUnderLoadAndRestore(t *testing.T) {
	old := startCluster(t, "--snapshot-threshold", "1MiB")
	stores := old.stores(t)
	before, during := new(WriteLoad), new(WriteLoad)
	before.Fill(t.Context(), stores, *workers, "before", 1000)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	var load sync.WaitGroup
	load.Go(func() { during.Fill(ctx, stores, *workers, "during", 0) })
	old.awaitWrites(t, during, 1)
	s := old.save(t, "under-load")
	epoch := old.lowestEpoch(t)
	stop()
	load.Wait()
	written, _, _ := during.Counts()
	acked, unknown, _ := before.Counts()
	if acked != 1000 || unknown != 0 || written == 0 || len(s.Groups) != 5 {
		t.Fatalf("%d acknowledged before, %d unknown, %d meanwhile, %+v", acked, unknown, written, s)
	}

	old.Kill()

	// The addresses are the same, so only the id tells the two clusters apart.
	now := restoredFrom(t, old, s.File, 3, old.Endpoints()...)
	fresh := now.stores(t)
	testenv.NoError(t, before.Verify(t.Context(), fresh[0]))
	if n := now.checkConcurrentWrites(t, during); n == 0 {
		t.Error("nothing that was written during the save is in it: it was no save under load")
	}
	if got := now.lowestEpoch(t); got <= epoch || got <= s.Epoch {
		t.Errorf("epoch %d after %d", got, epoch)
	}

	after := new(WriteLoad)
	after.Fill(t.Context(), fresh, *workers, "after", 200)
	if acked, _, _ := after.Counts(); acked != 200 {
		t.Errorf("the new cluster took %d writes of 200", acked)
	}

	now.Kill(3) // the old one is to take its place
	var leader int
	var term uint64
	now.eventually(t, "a leader of group 0 among the other two", func() (err error) {
		leader, term, err = now.Leader(1, 0)
		if err == nil && leader != 1 && leader != 2 {
			err = errors.New("none")
		}
		return err
	})
	must(t, old.Start(3))
	old.eventually(t, "the old node logs why it is refused", func() error {
		if logged := old.readLog(t, 3); !strings.Contains(logged, "wrong cluster") {
			return errors.New(logged)
		}
		return nil
	})
	refused, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()

	if err := old.nodes[2].WaitReady(refused); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the old cluster's node 3 among the new one's nodes: %v", err)
	}
	if l, again, err := now.Leader(1, 0); err != nil {
		t.Error(err)
	} else if l != leader || again != term {
		missedTiming(t, "group 0 of the new cluster was led by %d in term %d, now by %d in %d", leader, term, l, again)
	}
	testenv.NoError(t, before.Verify(t.Context(), fresh[1]))
}

// readLog returns all that node id has logged.
func (c *testCluster) readLog(t *testing.T, id int) string {
	t.Helper()
	raw, err := os.ReadFile(c.logPath(id))
	must(t, err)
	return string(raw)
}

// checkConcurrentWrites compares the restored keys of the concurrent load with its acknowledged
// writes, and counts them.
func (c *testCluster) checkConcurrentWrites(t *testing.T, l *WriteLoad) (n int) {
	t.Helper()
	out, err := c.Command("kv", "scan", "during")
	must(t, err)
	for line := range strings.Lines(out) {
		var it struct {
			Key, Value string
			Revision   uint64
		}
		must(t, json.Unmarshal([]byte(line), &it))
		testenv.NoError(t, l.CheckRead(time.Now(), it.Key, history.Item{Value: it.Value, Revision: int64(it.Revision)}))
		n++
	}
	return n
}

// TestRestoreToOtherNumbers: three idle nodes are saved, and restored as one and as five. The one
// is saved too, and restored as three. The contents are the same each time, byte for byte.
func TestRestoreToOtherNumbers(t *testing.T) {
	c := startCluster(t)
	writes := new(WriteLoad)
	writes.Fill(t.Context(), c.stores(t), *workers, "key", 500)
	_, err := c.Command("kv", "put", "empty", "")
	must(t, err)
	want, s := c.contents(t), c.save(t, "three")
	c.Kill()
	epoch := s.Epoch
	for _, n := range []int{1, 5, 3} {
		next := restoredFrom(t, c, s.File, n)
		if got := next.contents(t); got != want {
			t.Fatalf("%d nodes hold other contents: %d bytes, want %d", n, len(got), len(want))
		}
		if got := next.lowestEpoch(t); got <= epoch {
			t.Fatalf("%d nodes: epoch %d after %d", n, got, epoch)
		}
		if n == 1 { // the later restores use this cluster's archive
			epoch, s = next.lowestEpoch(t), next.save(t, "again")
		}
		next.Kill()
	}
}
