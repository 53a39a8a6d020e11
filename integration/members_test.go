//go:build e2e

package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
)

var killPointCount = flag.Int("places", 2, "places at which TestMembersUnderKills kills somebody, of 10; 10 is the long run")

// settled returns nil if no group moves, each data group has that many voters, and all replicas are
// on the given members.
func (c *testCluster) settled(voters int, members ...int) error {
	at := c.Running()
	if len(at) == 0 {
		return errors.New("no node runs")
	}

	st, err := c.Status(at[0])
	if err != nil {
		return err
	}

	up := map[int]bool{}
	for _, n := range st.Nodes {
		up[n.ID] = n.State == "up"
		if !slices.Contains(members, n.ID) && n.State != "removed" {
			return fmt.Errorf("node %d is %s", n.ID, n.State)
		}
	}

	for _, id := range members {
		if !up[id] {
			return fmt.Errorf("node %d is not up", id)
		}
	}

	for _, g := range st.Groups {
		if g.Moving || len(g.Voters) != voters && g.ID != 0 {
			return fmt.Errorf("group %d: voters %v, learners %v, moving %v", g.ID, g.Voters, g.Learners, g.Moving)
		}
		for _, n := range append(g.Voters, g.Learners...) {
			if !slices.Contains(members, n) {
				return fmt.Errorf("group %d is on node %d still", g.ID, n)
			}
		}
	}
	return nil
}

func (c *testCluster) awaitSettled(t *testing.T, voters int, members ...int) {
	t.Helper()
	c.eventually(t, fmt.Sprintf("%d voters each on nodes %v", voters, members), func() error {
		return c.settled(voters, members...)
	})
}

// TestMembersUnderLoad takes a cluster from one node to three, to five and back to three, while
// clients write and read: no request of theirs fails, what they saw is linearizable, nothing is
// lost. With -timing, no write waits for more than a second.
func TestMembersUnderLoad(t *testing.T) {
	c := startOne(t, 5)
	h, writes := NewHistory(), new(WriteLoad)
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()

	stores := []Store{c.dialAll(t), c.dialAll(t)}
	wg.Go(func() { writes.Fill(load, paced(stores...), 4, "member", 0) })
	wg.Go(func() { runHistory(load, h, stores, 1<<40, pace(), Store.Get) })
	step := func(what string, do func()) {
		began := time.Now()
		writes.TakeGap()
		do()
		c.awaitWrites(t, writes, 20)
		if gap := writes.TakeGap(); gap > time.Second {
			missedTiming(t, "%s: %v without an acknowledged write", what, gap)
		} else {
			t.Logf("%s: %v, at most %v without an acknowledged write",
				what, time.Since(began).Round(time.Millisecond), gap.Round(time.Millisecond))
		}
	}
	step("1 to 3", func() {
		c.startNode(t, 2)
		c.startNode(t, 3)
		c.awaitSettled(t, 3, 1, 2, 3)
	})
	step("3 to 5", func() {
		c.startNode(t, 4)
		c.startNode(t, 5)
		c.awaitSettled(t, 3, 1, 2, 3, 4, 5)
	})
	step("5 to 3", func() {
		for _, id := range []int{1, 4} { // node 1 has bootstrapped the cluster
			_, err := c.Command("member", "remove", strconv.Itoa(id), "--wait")
			must(t, err)
			c.expectExit(t, id, 10)
		}
		c.awaitSettled(t, 3, 2, 3, 5)
	})
	// on a machine that is slow or busy it has to last longer
	c.eventually(t, "a load worth the name", func() error {
		acked, _, _ := writes.Counts()
		if recorded, _, _ := h.Counts(); acked < 300 || recorded < 1000 {
			return fmt.Errorf("%d writes acknowledged, history of %d operations", acked, recorded)
		}
		return nil
	})
	stop()
	wg.Wait()
	acked, unsure, refused := writes.Counts()
	recorded, unknownWrites, failed := h.Counts()
	t.Logf("%d writes acknowledged, %d unknown, %d refused; history of %d operations, %d writes unknown, %d failed",
		acked, unsure, refused, recorded, unknownWrites, failed)
	ends := 4 + 2**workers // requests that the end of the load cut off
	if unsure+refused > ends || unknownWrites+failed > ends {
		t.Error("requests failed that no client should have seen fail")
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, writes.Verify(ctx, c.dial(t, c.Endpoints()[4])))
	must(t, h.Check())
}

// expectExit waits until node id has ended by itself with a code. With -timing, that may take five
// seconds.
func (c *testCluster) expectExit(t *testing.T, id, want int) {
	t.Helper()
	began := time.Now()
	exit, err := c.nodes[id-1].Wait(bounded(t))
	if err != nil || exit.Code != want {
		t.Fatalf("node %d ended with %d, %v; want %d", id, exit.Code, err, want)
	}
	if took := time.Since(began); took > 5*time.Second {
		missedTiming(t, "node %d needed %v to end", id, took)
	}
}

// TestWipedNodeRejoins: a node whose directory was deleted is started again as it always was, and
// is a voter again (with -timing, within 30 s). Under its old identity nobody heard it: both others
// refused the new directory before it joined.
func TestWipedNodeRejoins(t *testing.T) {
	c := startCluster(t)
	writes := new(WriteLoad)
	writes.Fill(t.Context(), c.stores(t), *workers, "before", 500)
	c.Kill(3)
	must(t, os.RemoveAll(c.DataDir(3)))
	began := time.Now()
	c.startNode(t, 3)
	c.awaitSettled(t, 3, 1, 2, 3)
	t.Logf("a voter again after %v", time.Since(began).Round(time.Millisecond))
	if took := time.Since(began); took > 30*time.Second {
		missedTiming(t, "node 3 needed %v to vote again", took)
	}

	refused := 0.0
	for _, id := range []int{1, 2} {
		n, err := c.Metric(id, "flotilla_transport_closed_total", `reason="generation"`)
		if err == nil {
			refused += n
		}
	}
	if refused == 0 {
		t.Error("nobody refused the new directory under the old identity")
	}

	c.Kill(1) // now a quorum needs the node that came back
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must(t, writes.Verify(ctx, c.dial(t, c.Endpoints()[2])))
}

// TestRemovedWhileDown: a node that was removed while it was down starts, learns of its removal,
// and exits with the documented code. With -timing, no term rises.
func TestRemovedWhileDown(t *testing.T) {
	c := startCluster(t)
	c.Kill(3)
	_, err := c.Command("member", "remove", "3", "--wait")
	must(t, err)
	c.eventually(t, "two nodes have settled", func() error { return c.settled(2, 1, 2) })
	terms := func() (all []uint64) {
		st, err := c.Status(1)
		must(t, err)
		for _, g := range st.Groups {
			all = append(all, g.Term)
		}
		return all
	}
	before := terms()
	must(t, c.Start(3))
	c.expectExit(t, 3, 10)
	if after := terms(); !slices.Equal(before, after) {
		missedTiming(t, "terms were %v, are %v", before, after)
	}
}

// TestCopiedDirectory: of two processes on copies of one directory the second is refused, and says
// what may be wrong.
func TestCopiedDirectory(t *testing.T) {
	c := startCluster(t)
	must(t, c.nodes[2].Stop(bounded(t)))
	copied := filepath.Join(c.Dir, "copied")
	if out, err := exec.Command("cp", "-a", c.DataDir(3), copied).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	c.startNode(t, 3)
	c.awaitSettled(t, 3, 1, 2, 3)
	peer, err := c.ReservePort("udp")
	must(t, err)
	log := filepath.Join(c.Dir, "copied.log")
	second, err := testbed.StartProcess(c.bin, log,
		"serve", "--data", copied, "--tls-dir", c.nodes[2].TLSDir, "--listen", peer, "--http", "127.0.0.1:0")
	must(t, err)
	defer func() { _ = second.Kill() }()

	c.eventually(t, "the copy logs why it is refused", func() error {
		raw, err := os.ReadFile(log)
		if err == nil && !strings.Contains(string(raw), "the data directory is an older copy or a clone") {
			err = errors.New("its log does not say so")
		}
		return err
	})
	short, cancelShort := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancelShort()

	if err := second.WaitReady(short); err == nil {
		t.Error("the copy serves")
	}
	c.awaitSettled(t, 3, 1, 2, 3)
}
