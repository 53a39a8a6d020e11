package library_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
)

// strictCounter fails the test on any query but sum's. Like counter, it goes out of service on a
// command that is no number.
type strictCounter struct {
	durableCounter
	t *testing.T
}

func (c *strictCounter) Query(request []byte) ([]byte, error) {
	if len(request) > 0 {
		c.t.Errorf("the machine gets the query %q", request)
	}
	return c.durableCounter.Query(request)
}

func (c *testCluster) useStrictCounters() {
	c.change = func(cfg *flotilla.Config) {
		cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &strictCounter{t: c.t} }
	}
}

// loseNodes kills the nodes, and waits until the others have noticed.
func (c *testCluster) loseNodes(ids ...flotilla.NodeID) {
	c.t.Helper()
	time.Sleep(2 * time.Second) // the replicas catch up, and the nodes store their generations
	for _, id := range ids {
		c.Kill(id)
	}
	time.Sleep(5 * time.Second)
}

// loseDisks starts the nodes again on empty directories, where they wait.
func (c *testCluster) loseDisks(ids ...flotilla.NodeID) {
	c.t.Helper()
	c.loseNodes(ids...)
	for _, id := range ids {
		check(c.t, os.RemoveAll(c.DirOf(id)))
		c.open(id)
	}
	time.Sleep(5 * time.Second)
}

// awaitVoters waits until node 1 knows that the group has n voters, all with a replica.
func (c *testCluster) awaitVoters(id flotilla.GroupID, n int) {
	c.t.Helper()
	eventually(c.t, "group "+id.String()+" has its voters", func() bool {
		g, _ := c.hosts[1].View().FindGroup(id)
		return len(g.Members.Voters) == n && len(g.Lost) == 0 && !g.Members.Joint()
	})
}

func recoverContext(t *testing.T) context.Context { return testenv.Context(t, 10*time.Minute) }

func recoveredIDs(r flotilla.Recovered) (ids []flotilla.GroupID) {
	for _, g := range r.Groups {
		ids = append(ids, g.Group)
	}
	return ids
}

func wantUnsafe(t *testing.T, err error, words string) {
	t.Helper()
	if flotilla.CodeOf(err) != flotilla.CodeUnsafe || !strings.Contains(err.Error(), words) {
		t.Fatalf("got %v, want a refusal with %q", err, words)
	}
}

func TestRecoverGoesOnFromTheLastDisk(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.useStrictCounters()
		c.openAll()
		ctx, h := recoverContext(t), c.hosts[1]
		check(t, h.Admin().EnsureGroup(ctx, 7, "", nil))
		groups := []flotilla.GroupID{1, 2, 7}
		for _, id := range groups {
			add(t, h, id, uint64(id))
		}
		c.loseDisks(2, 3)
		before, _ := h.Replica(7)

		lost := flotilla.Lost{Disks: []flotilla.NodeID{2, 3}}
		got, err := h.Recover(ctx, lost)
		check(t, err)
		if !slices.Equal(recoveredIDs(got), []flotilla.GroupID{0, 1, 2, 7}) {
			t.Fatalf("recovered: %+v", got)
		}
		if want := (flotilla.RecoveredGroup{Group: 7, From: 1, KeptUpTo: before.Commit}); got.Groups[3] != want {
			t.Errorf("got %+v, want %+v", got.Groups[3], want)
		}
		if after, _ := h.Replica(7); after.Term < before.Term+1<<20 {
			t.Errorf("the term has risen only from %d to %d", before.Term, after.Term)
		}
		if again, err := h.Recover(ctx, lost); err != nil || len(again.Groups) > 0 {
			t.Errorf("a repetition: %+v, %v", again, err)
		}

		// The new replicas must do without the survivor.
		for _, id := range h.Groups() {
			c.awaitVoters(id, 3)
		}
		c.loseNodes(1)
		for _, id := range groups {
			if got := add(t, c.hosts[2], id, 10); got != uint64(id)+10 {
				t.Errorf("group %d has the sum %d", id, got)
			}
		}
	})
}
