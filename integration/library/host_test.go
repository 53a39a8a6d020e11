package library_test

import (
	"bytes"
	"context"
	"flag"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/leak"
)

// A single node is bootstrapped, written to, closed and opened again.
func TestSingleNode(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.openAll()
	if got := add(t, c.hosts[1], 1, 5); got != 5 {
		t.Fatalf("sum %d, want 5", got)
	}
	c.close(1)
	c.openAll()
	if got := sum(t, c.hosts[1], 1); got != 5 {
		t.Fatalf("after a restart the sum is %d, want 5", got)
	}
}

// TestProposeAnywhere: each node takes proposals for each group and answers with the result.
func TestProposeAnywhere(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		want := uint64(0)
		for range 5 {
			for id := range c.hosts {
				want++
				add(t, c.hosts[id], 2, 1)
			}
		}

		for id := range c.hosts {
			if got := sum(t, c.hosts[id], 2); got != want {
				t.Fatalf("node %d reads %d, want %d", id, got, want)
			}
		}
	})
}

// rounds is the size of TestReopen; the promise is demonstrated with 200, and a quick run
// needs fewer.
var rounds = flag.Int("rounds", 16, "how often TestReopen opens and closes a node")

// TestReopen opens and closes a node on the same directory many times in one process, by Close and
// by Kill in turn: each time it becomes ready, holds every acknowledged write, and leaves neither a
// goroutine nor a file lock.
func TestReopen(t *testing.T) {
	files := leak.Open(t)
	t.Cleanup(func() { files.Check(t) }) // after the reservation of the port has ended
	c := newCluster(t, 1)
	c.openAll()
	c.close(1)
	goroutines := leak.Running()
	want := uint64(0)
	for round := range *rounds {
		c.openAll()
		if got := sum(t, c.hosts[1], 1); got != want {
			t.Fatalf("round %d: the sum is %d, want %d: a write was lost or applied twice", round, got, want)
		}
		want = add(t, c.hosts[1], 1, uint64(round+1))
		if round%2 == 0 {
			c.close(1)
			continue
		}
		c.Kill(1)
	}

	goroutines.Check(t, 20*time.Second) // QUIC's own goroutines end a moment after its Close
	if leaked := leakedGoroutines(); leaked != "" {
		t.Fatalf("leaked goroutines:\n%s", leaked)
	}
}

// leakedGoroutines asks the runtime for goroutines that can never run again.
func leakedGoroutines() string {
	var b bytes.Buffer
	_ = pprof.Lookup("goroutineleak").WriteTo(&b, 1)
	if strings.Contains(b.String(), "flotilla") {
		return b.String()
	}
	return ""
}

// TestCloseIsIdempotent: a second Close and a Kill after it change nothing; work after it is
// refused as stopped, and what waited is answered.
func TestCloseIsIdempotent(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.openAll()
	h := c.hosts[1]
	waiting := make(chan error, 1)
	go func() { waiting <- h.Group(1).Wait(context.Background(), 1<<40) }()
	c.close(1)
	check(t, h.Close(t.Context()))
	check(t, h.Kill())
	if err := <-waiting; flotilla.CodeOf(err) != flotilla.CodeStopped {
		t.Fatalf("the waiter got %v, want CodeStopped", err)
	}

	if _, err := h.Group(1).Propose(t.Context(), []byte("1")); flotilla.CodeOf(err) != flotilla.CodeStopped {
		t.Fatalf("propose after Close: %v, want CodeStopped", err)
	}
	if h.Serving() {
		t.Fatal("a closed node says that it serves")
	}
}

// TestReadyMeansApplied: a caller that has seen Ready can read what was acknowledged before the
// restart, and a node without a majority never becomes ready.
func TestReadyMeansApplied(t *testing.T) { simulated(t, 3, testReadyMeansApplied) }

func testReadyMeansApplied(t *testing.T, c *testCluster) {
	c.openAll()
	want := add(t, c.hosts[1], 1, 7)
	for id := range c.Addrs {
		c.close(id)
	}

	lone := c.open(1)
	select {
	case <-lone.Ready():
		t.Fatal("one node of three became ready alone")
	case <-time.After(600 * time.Millisecond):
	}
	if lone.Serving() {
		t.Fatal("a node that is not ready says that it serves")
	}

	_, err := lone.Group(1).Propose(t.Context(), []byte("1"))
	if flotilla.CodeOf(err) != flotilla.CodeNoLeader {
		t.Fatalf("propose without a leader: %v, want CodeNoLeader at once", err)
	}

	c.open(2)
	c.awaitReady(1)
	if got := sum(t, lone, 1); got != want {
		t.Fatalf("the sum is %d, want %d", got, want)
	}
}

// TestTwoClustersInOneProcess: epochs, identities and data of two clusters stay separate.
func TestTwoClustersInOneProcess(t *testing.T) { simulated(t, 1, testTwoClustersInOneProcess) }

func testTwoClustersInOneProcess(t *testing.T, a *testCluster) {
	b := a.another(3)
	a.openAll()
	b.openAll()
	forceElections(t, a, 3)
	add(t, a.hosts[1], 1, 1)
	add(t, b.hosts[1], 1, 2)
	if a.hosts[1].Epoch() == b.hosts[1].Epoch() {
		t.Fatalf("both clusters have epoch %d although one had more elections", a.hosts[1].Epoch())
	}
	if a.hosts[1].Status().ClusterID == b.hosts[1].Status().ClusterID {
		t.Fatal("both clusters have the same id")
	}
	if got := sum(t, b.hosts[2], 1); got != 2 {
		t.Fatalf("cluster b has the sum %d, want 2", got)
	}
}

// TestSwappedAddresses: a node that is given the addresses of another cluster's nodes is refused at
// the handshake, and harms nobody.
func TestSwappedAddresses(t *testing.T) { simulated(t, 3, testSwappedAddresses) }

func testSwappedAddresses(t *testing.T, a *testCluster) {
	b := a.another(3)
	a.openAll()
	b.Addrs = map[flotilla.NodeID]string{1: a.Addrs[1], 2: a.Addrs[2], 3: b.Addrs[3]}
	foreign := b.open(3)
	select {
	case <-foreign.Ready():
		t.Fatal("a node of another cluster became ready")
	case <-time.After(600 * time.Millisecond):
	}
	epoch := a.hosts[1].Epoch()
	add(t, a.hosts[2], 1, 1)
	if now := a.hosts[1].Epoch(); now != epoch {
		t.Fatalf("epoch went from %d to %d because of a node of another cluster", epoch, now)
	}
}

// forceElections makes a single-node cluster acquire the leadership of group 0 n more times.
func forceElections(t *testing.T, c *testCluster, n int) {
	t.Helper()
	for range n {
		c.close(1)
		c.openAll()
	}
}

// TestCloseWhileStarting: closing a node that is still looking for its cluster is no failure.
func TestCloseWhileStarting(t *testing.T) {
	c := newCluster(t, 3)
	h := c.open(2)
	c.close(2)
	if err := h.Err(); err != nil {
		t.Fatalf("the closed node says it failed: %v", err)
	}
	select {
	case <-h.Ready():
		t.Fatal("the closed node says it is ready")
	default:
	}
}
