//go:build e2e

package integration

import (
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/testutil/history"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

var (
	installs = flag.Int("installs", 1, "kills at each named step of an install in TestKilledWhileInstalling; 10 is the long run")
	soak     = flag.Duration("soak", 0, "how long TestDiskStaysBounded writes at full speed; an hour is the long run")
)

// snapshotFlags give the cluster one data group, which makes snapshots early and often.
var snapshotFlags = []string{"--groups", "1", "--snapshot-threshold", "64KiB", "--snapshot-chunk", "4KiB"}

// writeWhileDown writes n keys while node id is down, and others again and again until the nodes
// have compacted the entries that it lacks.
func (c *testCluster) writeWhileDown(t *testing.T, writes *WriteLoad, id, n int, name string) {
	t.Helper()
	c.Kill(id)
	stores := c.storesWithout(t, id)
	writes.Fill(t.Context(), stores, *workers, name, n)
	c.writeUntilCompacted(t, stores[0], id)
	for _, s := range stores {
		_ = s.(kvStore).c.Close() // an idle client keeps its connections busy
	}
}

// writeUntilCompacted writes until the running nodes have dropped entries of group 1 that node
// down lacks.
func (c *testCluster) writeUntilCompacted(t *testing.T, s Store, down int) {
	t.Helper()
	value := make([]byte, 64<<10)
	// the same keys each time: the state does not grow, and a window of it is some chunks
	write := func() {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		for i := range 20 {
			_, err := s.Put(ctx, fmt.Sprintf("ballast-%d", i), value, nil)
			must(t, err)
		}
	}
	write()
	for _, id := range c.Running() { // a leader keeps its log for a follower that answers
		c.eventually(t, "the node is known to be down", func() error {
			if state := c.status(t, id).Nodes[down-1].State; state != "down" {
				return fmt.Errorf("node %d is %s to node %d", down, state, id)
			}
			return nil
		})
	}
	// A closed port shows at once, but the leader keeps its log until the follower has been silent
	// for an election timeout.
	<-time.After(1200 * time.Millisecond)
	c.snapshotPastCommit(t, 1, write)
}

// snapshotPastCommit calls write until every running node has made a snapshot beyond the group's
// present commit index.
func (c *testCluster) snapshotPastCommit(t *testing.T, group uint64, write func()) {
	t.Helper()
	var commit uint64
	for _, id := range c.Running() {
		commit = max(commit, c.status(t, id).Groups[group].Commit)
	}
	for _, id := range c.Running() {
		c.eventually(t, fmt.Sprintf("node %d makes a snapshot of group %d beyond %d", id, group, commit), func() error {
			if index := c.lastSnapshot(t, id, group, "made"); index <= commit {
				write()
				time.Sleep(100 * time.Millisecond) // writes slow a snapshot down
				return fmt.Errorf("its last is at %d", index)
			}
			return nil
		})
	}
}

// lastSnapshot returns the index of the last snapshot that node id has logged as "made" or
// "installed", or 0.
func (c *testCluster) lastSnapshot(t *testing.T, id int, group uint64, verb string) (index uint64) {
	t.Helper()
	log := c.readLog(t, id)
	prefix := fmt.Sprintf(`"raft: snapshot %s" group=%d snapshot.index=`, verb, group)
	if _, rest, found := strings.CutLast(log, prefix); found {
		// fails only on a line that is still being written
		_, _ = fmt.Sscan(rest, &index)
	}
	return index
}

// caughtUp waits until node id has applied all that group 1 had committed.
func (c *testCluster) caughtUp(t *testing.T, id int) {
	t.Helper()
	leader := c.leaderOf(t, 1)
	st, err := c.Status(leader)
	must(t, err)
	var want uint64
	for _, g := range st.Groups {
		if g.ID == 1 {
			want = g.Commit
		}
	}

	c.eventually(t, fmt.Sprintf("node %d has caught up", id), func() error {
		st, err := c.Status(id)
		if err != nil {
			return err
		}
		for _, g := range st.Groups {
			if g.ID == 1 && g.Applied >= want {
				return nil
			}
		}
		return fmt.Errorf("node %d has not applied %d: %+v", id, want, st.Groups)
	})
}

// verifyAt reads every acknowledged key from the memory of node id.
func (l *WriteLoad) verifyAt(c *testCluster, id int) error {
	for _, key := range l.Keys() {
		if l.Writes(key)[0].Outcome != history.OK {
			continue
		}
		got, err := c.Get(id, "/v1/kv/"+url.PathEscape(key)+"?consistency=stale")
		if err != nil {
			return fmt.Errorf("read %s from node %d: %w", key, id, err)
		}
		if got != "v-"+key {
			return fmt.Errorf("node %d has %q under %s", id, got, key)
		}
	}
	return nil
}

// sameState has each node lead the group in turn and save it out of its own memory, while nobody
// writes: the states have the same digest, what sessions remember included.
func (c *testCluster) sameState(t *testing.T, group wire.GroupID) {
	t.Helper()
	var first [sha256.Size]byte
	for id := 1; id <= c.Size(); id++ {
		if c.leaderOf(t, uint64(group)) != id {
			if out, err := c.Command("group", "transfer", group.String(), strconv.Itoa(id)); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		}
		sum := digest(t, c.save(t, fmt.Sprintf("memory-of-%d", id)).File, group)
		if id == 1 {
			first = sum
		} else if sum != first {
			t.Fatalf("the state of node %d is not that of node 1", id)
		}
	}
}

// digest takes a group's state out of a saved cluster, which it removes.
func digest(t *testing.T, file string, group wire.GroupID) (sum [sha256.Size]byte) {
	t.Helper()
	f, err := os.Open(file)
	must(t, err)
	defer f.Close()

	r, err := archive.NewReader(f)
	must(t, err)
	for {
		g, err := r.Next()
		must(t, err) // io.EOF too: it has to be there
		if g.Group != group {
			continue
		}
		h := sha256.New()
		_, err = io.Copy(h, g)
		must(t, err)
		h.Sum(sum[:0])
		must(t, os.Remove(file))
		return sum
	}
}

// TestKilledWhileInstalling: a node that lacks the log's beginning is killed at each named step of
// receiving and installing a snapshot; its next start has the old state or the new one and goes on
// to what the others have.
func TestKilledWhileInstalling(t *testing.T) {
	c := prepareCluster(t, 3, snapshotFlags...)
	bin, err := testbed.Crashpoints.Path()
	must(t, err)
	c.bin = bin
	c.startAll(t)
	writes, stores := new(WriteLoad), c.stores(t)
	for round := range *installs {
		for _, point := range crashpoint.Install() {
			victim := c.leaderOf(t, 1)%c.Size() + 1
			c.writeWhileDown(t, writes, victim, 100, fmt.Sprintf("%d-%s", round, point))
			must(t, c.Start(victim, crashpoint.Variable+"="+string(point)))
			if exit, err := c.nodes[victim-1].Wait(bounded(t)); err != nil || exit.Code != testbed.Killed {
				t.Fatalf("%s: node %d did not pass the point: %d, %v", point, victim, exit.Code, err)
			}
			c.startNode(t, victim)
			// With the snapshot on its disk, the victim may be up to date before the leader has
			// heard of it. The leader would then keep its log for the broken transfer, and the next
			// step would need no snapshot. A new entry reaches it only after the transfer.
			c.eventually(t, "a further write is committed", func() error {
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				defer cancel()
				_, err := stores[victim%c.Size()].Put(ctx, "after-install", []byte(point), nil)
				return err
			})
			c.caughtUp(t, victim)
		}

		for id := 1; id <= c.Size(); id++ {
			c.caughtUp(t, id)
			must(t, writes.verifyAt(c, id))
		}
		c.sameState(t, 1)
		t.Logf("round %d of %d: killed at all steps, the same state on all nodes", round+1, *installs)
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, writes.Verify(ctx, stores[0]))
	acked, _, _ := writes.Counts()
	t.Logf("%d kills, %d acknowledged writes there on every node", *installs*len(crashpoint.Install()), acked)
}

// TestDiskStaysBounded writes with small thresholds, for the time of -soak and until every node has
// deleted some files of its log. What its directory takes stays below four times its state and the
// log's tail, however long that lasts.
func TestDiskStaysBounded(t *testing.T) {
	c := startCluster(t, "--groups", "2", "--snapshot-threshold", "1MiB")
	stores := c.stores(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	var wg sync.WaitGroup
	keys, size := 1000, 1000
	if *soak == 0 { // the same state from fewer requests
		keys, size, stores = 125, 8000, paced(stores...)
	}

	value := []byte(strings.Repeat("v", size))
	for w := range *workers {
		wg.Go(func() { // the same keys again and again: the state does not grow
			for i := 0; ctx.Err() == nil; i++ {
				_, _ = stores[w%len(stores)].Put(ctx, fmt.Sprintf("%d-%d", w, i%keys), value, nil)
			}
		})
	}

	// keys and values of all writers, and what a tree takes for an item
	const state = 16 * 1000 * 1100
	const gone = 1
	var maxUsed int64
	began := time.Now()
	for oldest := 0; time.Since(began) < *soak || oldest <= gone; {
		if time.Since(began) > *soak+2*waitTimeout {
			t.Fatalf("some node still has file %d of its log", oldest)
		}
		<-time.After(500 * time.Millisecond)
		oldest = math.MaxInt
		for id := 1; id <= c.Size(); id++ {
			used, err := diskUse(c.DataDir(id))
			must(t, err)
			maxUsed = max(maxUsed, used)
			oldest = min(oldest, oldestLogFile(t, c.DataDir(id)))
		}
	}

	stop()
	wg.Wait()
	made := c.sum(t, "flotilla_snapshot_made_total")
	t.Logf("%d MiB at most after %v, %v snapshots made; four times the state are %d MiB",
		maxUsed>>20, time.Since(began).Round(time.Second), made, 4*state>>20)
	if maxUsed > 4*state+diskFloor {
		t.Errorf("a node took %d MiB, more than four times its state of %d MiB and %d for the log",
			maxUsed>>20, state>>20, diskFloor>>20)
	}
	if made < 6 {
		t.Errorf("%v snapshots were made: this was no load", made)
	}
}

// oldestLogFile returns the number of the first file that a node's log still has.
func oldestLogFile(t *testing.T, dir string) (n int) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "log", "g-*.db"))
	if err != nil || len(names) == 0 {
		t.Fatalf("files of the log in %s: %v, %v", dir, names, err)
	}
	_, err = fmt.Sscanf(filepath.Base(names[0]), "g-%d.db", &n)
	must(t, err)
	return n
}

// diskFloor is the configured tail of the log: four of its files, which are of 16 MiB with a
// threshold of 1 MiB.
const diskFloor = 64 << 20

// diskUse returns the bytes that the files below dir take on disk.
func diskUse(dir string) (int64, error) {
	var sum int64
	err := filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // removed since the listing
		}
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		sum += info.Sys().(*syscall.Stat_t).Blocks * 512 // a sparse file takes less than its length
		return nil
	})
	return sum, err
}
