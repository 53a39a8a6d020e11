//go:build integration

package library_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// The first flips happen in a nearly empty log, and hit no live record.
var flips = flag.Int("flips", 8, "bits flipped in TestCorruptionIsRepaired; the promise is shown with 200")

// damage changes the byte at at of a file, in place: the node may have it open.
func damage(t *testing.T, name string, at int64, bit byte) {
	t.Helper()
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	check(t, err)
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], at)
	check(t, err)
	b[0] ^= 1 << bit
	_, err = f.WriteAt(b[:], at)
	check(t, err)
}

// A random bit flips in one of a node's log files, while it is down or while it runs. Damaged data
// is never served, and is repaired from the other nodes: replica by replica, or the whole disk if
// the log cannot be opened or group 0 is affected.
func TestCorruptionIsRepaired(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.openAll()
	rng := rand.New(rand.NewPCG(5, 6))
	want := map[flotilla.GroupID]uint64{}
	counts := map[string]int{}
	var longest time.Duration
	count := *flips
	if testing.Short() {
		count = min(count, 3) // one on each node: the race pass looks for races
	}

	for i := range count {
		id := flotilla.NodeID(i%3 + 1)
		other := id%3 + 1
		generation := c.hosts[other].View().Topology.Nodes[id-1].Generation
		c.addToEachGroup(other, want)
		names, used := c.logFiles(id)
		file := rng.IntN(len(names))
		for used[file] == 0 {
			file = rng.IntN(len(names))
		}

		at, bit := rng.Int64N(int64(used[file])), byte(rng.IntN(8))
		what := fmt.Sprintf("flip %d: node %d, %s, byte %d bit %d", i, id, filepath.Base(names[file]), at, bit)
		quarantined := 0
		if i%4 == 3 {
			damage(t, names[file], at, bit)
			c.probes[id].ScrubPass(t.Context())
		} else {
			c.close(id)
			damage(t, names[file], at, bit)
			c.open(id)
		}

		for _, s := range c.hosts[id].Replicas() {
			if s.Err != nil {
				quarantined++
			}
		}

		c.addToEachGroup(other, want)
		took, replaced := c.awaitRepaired(id, other, want)
		longest = max(longest, took)
		replaced = replaced || c.hosts[other].View().Topology.Nodes[id-1].Generation != generation
		switch {
		case replaced:
			counts["disks replaced"]++
		case quarantined > 0:
			counts["replicas repaired"]++
		default:
			counts["nothing lost"]++
		}
		t.Logf("%s: %d out of service, replaced %v, repaired after %v",
			what, quarantined, replaced, took.Round(time.Millisecond))
	}
	t.Logf("%d flips: %v, the longest repair took %v", count, counts, longest)
}

// A node whose replica of group 0 is damaged does not treat its data as orphaned. Alone, it keeps
// all of it. It discards it only after the cluster has agreed, which requires that every group can
// do without it, and then gets all of it back.
func TestDamagedMetadataKeepsData(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 64 << 10 }
	c.openAll()
	want := map[flotilla.GroupID]uint64{}
	c.addToEachGroup(1, want)
	_, err := c.probes[1].MakeSnapshot(t.Context(), wire.MetadataGroup)
	check(t, err)
	c.closeAll()

	// Only its snapshots are damaged, and the catalog has the whole state.
	snaps, err := filepath.Glob(filepath.Join(c.DirOf(1), "snap", "0", "*.snap"))
	check(t, err)
	if len(snaps) == 0 {
		t.Fatal("no snapshot of group 0")
	}

	for _, name := range snaps {
		damage(t, name, 20, 3)
	}
	c.openAll()
	if took, replaced := c.awaitRepaired(1, 2, want); replaced {
		t.Errorf("replaced after %v for a snapshot that nobody needs", took)
	}

	c.closeAll()

	// Its log is damaged, in the entries about the nodes.
	hit := 0
	names, _ := c.logFiles(1)
	for _, name := range names {
		b, err := os.ReadFile(name)
		check(t, err)
		for at := 0; ; at++ {
			next := bytes.Index(b[at:], []byte(c.Addrs[2]))
			if next < 0 {
				break
			}
			at += next
			damage(t, name, int64(at), 1)
			hit++
		}
	}

	if hit == 0 {
		t.Fatal("the log does not say where node 2 is")
	}
	c.open(1)
	if s, _ := c.replica(1, wire.MetadataGroup); s.Err == nil {
		t.Fatal("the log of group 0 is damaged, and its replica is not out of service")
	}

	select {
	case <-c.hosts[1].Failed():
		t.Fatal(c.hosts[1].Err())
	case <-time.After(time.Second):
	}

	for g := range want {
		if s, here := c.replica(1, g); !here || s.Err != nil {
			t.Errorf("group %d: here %v, %v", g, here, s.Err)
		}
	}

	c.close(1)
	check(t, logstore.Verify(filepath.Join(c.DirOf(1), "log"), func(f logstore.Finding) {
		if f.Group != logstore.NoGroup && f.Group != wire.MetadataGroup {
			t.Errorf("the data is damaged: %v", f)
		}
	}))

	c.open(1)
	c.open(2)
	c.open(3)
	took, replaced := c.awaitRepaired(1, 2, want)
	n, _ := c.hosts[2].View().Topology.Find(1)
	t.Logf("repaired after %v, data directory %d, %v", took, n.Generation, n.State)
	if !replaced || n.State != catalog.NodeActive {
		t.Errorf("replaced: %v, %+v", replaced, n)
	}
}

// logSignal is a log writer that signals when a node logs that it keeps a replica as it is.
type logSignal chan struct{}

func (h logSignal) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("it stays as it is")) {
		select {
		case h <- struct{}{}:
		default:
		}
	}
	return len(line), nil
}

// If no other node has the lost data, nothing is discarded. The replica stays out of service and
// says why, and a log that cannot be opened is an error.
func TestLastReplicaIsKept(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.openAll()
	_, err := propose(c.hosts[1], 1, fmt.Sprintf("%0300d", 1))
	check(t, err)
	c.close(1)
	names, _ := c.logFiles(1)
	b, err := os.ReadFile(names[0])
	check(t, err)
	command := bytes.Repeat([]byte("0"), 299)
	if !bytes.Contains(b, command) {
		t.Fatal("the command is not in the log")
	}

	// bbolt leaves dead copies of a page in the file, so every copy is damaged.
	check(t, os.WriteFile(names[0], bytes.ReplaceAll(b, command, append([]byte("4"), command[1:]...)), 0o600))
	logged := make(logSignal, 1)
	c.change = func(cfg *flotilla.Config) { cfg.Logger = slog.New(slog.NewTextHandler(logged, nil)) }
	h := c.open(1)
	select {
	case <-logged:
	case <-time.After(20 * time.Second):
		t.Error("nobody says that the replica stays as it is")
	}

	s, here := c.replica(1, 1)
	_, err = h.Group(1).QueryStale(t.Context(), nil)
	if !here || s.Err == nil || flotilla.CodeOf(err) != flotilla.CodeQuarantined {
		t.Errorf("here %v, %v; a read: %v", here, s.Err, err)
	}

	c.close(1)
	names, _ = c.logFiles(1)
	for _, name := range names {
		check(t, os.WriteFile(name, bytes.Repeat([]byte{7}, 20_000), 0o600))
	}

	var lost *logstore.CorruptionError
	if h, err := flotilla.Open(t.Context(), c.config(1)); !errors.As(err, &lost) {
		t.Errorf("a log that cannot be read at all: %v, %v", h, err)
	}
}

// Only the cluster can give up the node's data. The error has to say so, and give the reason of a
// peer that runs.
func TestUnreadableLogWaitsForItsPeers(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.closeAll()
		names, _ := c.logFiles(1)
		for _, name := range names {
			check(t, os.WriteFile(name, bytes.Repeat([]byte{7}, 20_000), 0o600))
		}
		c.open(2)
		_, err := flotilla.Open(t.Context(), c.config(1))
		if !errors.As(err, new(*logstore.CorruptionError)) || !errors.Is(err, context.DeadlineExceeded) ||
			strings.Count(err.Error(), "the other nodes have not") != 1 ||
			flotilla.CodeOf(err) != flotilla.CodeNoLeader {
			t.Errorf("the error does not say what is lacking: %v", err)
		}
	})
}

// A replica whose snapshots are all corrupt, and whose log begins after them, has nothing to start
// from. It goes out of service, and is rebuilt as a learner. A snapshot that becomes corrupt while
// the node runs is replaced at once.
func TestCorruptSnapshots(t *testing.T) { simulated(t, 3, testCorruptSnapshots) }

func testCorruptSnapshots(t *testing.T, c *testCluster) {
	c.change = func(cfg *flotilla.Config) {
		cfg.SnapshotThreshold = 64 << 10
		cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &snapshotCounter{} }
	}
	c.openAll()
	want := map[flotilla.GroupID]uint64{}
	for range 30 {
		c.addToEachGroup(2, want)
	}

	snapshots := func() []string {
		_, err := c.probes[1].MakeSnapshot(t.Context(), 1)
		check(t, err)
		names, err := filepath.Glob(filepath.Join(c.DirOf(1), "snap", "1", "*.snap"))
		check(t, err)
		if len(names) == 0 {
			t.Fatal("no snapshot of group 1")
		}
		return names
	}
	for _, name := range snapshots() {
		damage(t, name, 8, 1)
	}

	c.probes[1].ScrubPass(t.Context())
	names := snapshots()
	for _, name := range names {
		if _, err := os.Stat(name + ".bad"); err == nil {
			t.Errorf("%s is damaged and there", name)
		}
	}

	c.close(1)
	for _, name := range names {
		damage(t, name, 8, 1)
	}

	c.open(1)
	if s, _ := c.replica(1, 1); s.Err == nil {
		t.Error("nothing to start from, and in service")
	}
	took, _ := c.awaitRepaired(1, 2, want)
	t.Logf("made good from the others in %v", took)
}

// snapshotCounter is a counter that supports snapshots.
type snapshotCounter struct{ counter }

func (c *snapshotCounter) Freeze() (flotilla.Frozen, error) { return frozenSum(c.sum), nil }

func (c *snapshotCounter) Restore(_ flotilla.Index, state io.Reader) error {
	raw, err := io.ReadAll(state)
	if err == nil {
		c.sum = binary.BigEndian.Uint64(raw)
	}
	return err
}
