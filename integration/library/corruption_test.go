package library_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
)

// repairTime is how long a node may take from its start until it is fully repaired.
const repairTime = 60 * time.Second

// logFiles are those of a node, with how many bytes of each are in use.
func (c *testCluster) logFiles(id flotilla.NodeID) (names []string, used []int) {
	c.t.Helper()
	names, err := filepath.Glob(filepath.Join(c.DirOf(id), "log", "g-*.db"))
	check(c.t, err)
	for _, name := range names {
		used = append(used, bytesInUse(c.t, name))
	}
	return names, used
}

// bytesInUse returns the length of a file without the zeros at its end. An open log file has
// hundreds of MiB of them, so it is read in chunks.
func bytesInUse(t *testing.T, name string) (used int) {
	t.Helper()
	f, err := os.Open(name)
	check(t, err)
	defer f.Close()
	chunk, zeros := make([]byte, 64<<10), make([]byte, 64<<10)
	for at := 0; ; {
		n, err := f.Read(chunk)
		if err == io.EOF {
			return used
		}
		check(t, err)
		if !bytes.Equal(chunk[:n], zeros[:n]) {
			used = at + len(bytes.TrimRight(chunk[:n], "\x00"))
		}
		at += n
	}
}

// unrepaired returns what node id still lacks. A repaired node votes in all groups, and holds want
// in each.
func (c *testCluster) unrepaired(id, other flotilla.NodeID, want map[flotilla.GroupID]uint64) error {
	h, view := c.hosts[id], c.hosts[other].View()
	for g := range view.Live() {
		if len(g.Lost)+len(g.Left) > 0 || !g.Settled() || !g.Members.IsVoter(id) {
			return fmt.Errorf("group %d is %+v", g.ID, g)
		}
	}

	for _, s := range h.Replicas() {
		if s.Err != nil {
			return s.Err
		}
	}
	if a, b := h.View(), view; a.Applied == b.Applied && a.Digest() != b.Digest() {
		c.t.Fatalf("node %d has another catalog than node %d at index %d", id, other, a.Applied)
	}

	for g, sum := range want {
		answer, err := h.Group(g).QueryStale(c.t.Context(), nil)
		if err != nil {
			return err
		}
		if got := binary.BigEndian.Uint64(answer); got > sum {
			c.t.Fatalf("node %d serves %d of group %d, which holds %d", id, got, g, sum)
		} else if got < sum {
			return fmt.Errorf("group %d: %d of %d", g, got, sum)
		}
		if _, here := c.replica(id, g); !here {
			return fmt.Errorf("group %d is not here", g)
		}
	}
	return nil
}

func (c *testCluster) replica(id flotilla.NodeID, g flotilla.GroupID) (flotilla.GroupStatus, bool) {
	for _, s := range c.hosts[id].Replicas() {
		if s.ID == g {
			return s, true
		}
	}
	return flotilla.GroupStatus{}, false
}

// awaitRepaired waits until node id is repaired, and restarts it when it asks for that.
func (c *testCluster) awaitRepaired(
	id, other flotilla.NodeID,
	want map[flotilla.GroupID]uint64,
) (took time.Duration, replaced bool) {
	c.t.Helper()
	began := time.Now()
	often.For(repairTime).Must(c.t, func() error {
		h := c.hosts[id]
		select {
		case <-h.Failed():
			if !errors.Is(h.Err(), flotilla.ErrSuperseded) {
				c.t.Fatalf("node %d: %v", id, h.Err())
			}
			c.close(id)
			c.open(id)
			replaced = true
		default:
		}
		if err := c.unrepaired(id, other, want); err != nil {
			return fmt.Errorf("node %d: %w", id, err)
		}
		return nil
	})
	return time.Since(began), replaced
}

// addToEachGroup adds something to each data group at node id.
func (c *testCluster) addToEachGroup(id flotilla.NodeID, want map[flotilla.GroupID]uint64) {
	c.t.Helper()
	for g := flotilla.GroupID(1); g <= 2; g++ {
		for range 10 {
			// long, so that many flips hit it
			_, err := propose(c.hosts[id], g, fmt.Sprintf("%0300d", 1))
			want[g]++
			// the leader's disk was replaced
			if flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome {
				was := want[g]
				want[g] = sum(c.t, c.hosts[id], g)
				if want[g] != was && want[g] != was-1 {
					c.t.Fatalf("group %d holds %d after %d", g, want[g], was)
				}
				continue
			}
			check(c.t, err)
		}
	}
}

// A log that cannot be opened does not say which groups it had: the disk is replaced as a whole, by
// Open itself.
func TestUnreadableLogIsReplaced(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.openAll()
	want := map[flotilla.GroupID]uint64{}
	c.addToEachGroup(2, want)
	c.close(1)
	names, _ := c.logFiles(1)
	for _, name := range names {
		check(t, os.WriteFile(name, bytes.Repeat([]byte{7}, 20_000), 0o600))
	}

	before, _ := c.hosts[2].View().Topology.Find(1)
	c.open(1)
	took, _ := c.awaitRepaired(1, 2, want)
	after, _ := c.hosts[2].View().Topology.Find(1)
	t.Logf("repaired after %v", took)
	if before.Generation == after.Generation {
		t.Error("the node has the data directory that it had")
	}
}
