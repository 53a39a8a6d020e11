package library_test

import (
	"bytes"
	"context"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
)

func newDurableCounter(flotilla.GroupID) flotilla.StateMachine { return &durableCounter{} }

// withShards is a program with the kind "shard" beside its default one.
func withShards() flotilla.Config {
	return flotilla.Config{
		Groups:     1,
		NewMachine: newDurableCounter,
		Kinds:      map[string]flotilla.Kind{"shard": {New: newDurableCounter}},
	}
}

// jobBoard records the jobs that one call of Host.WhileLeader runs.
type jobBoard struct {
	mu       sync.Mutex
	running  map[flotilla.GroupID]bool
	returned chan struct{}
}

// runJobs calls Host.WhileLeader with jobs that take linger to end.
func runJobs(ctx context.Context, t *testing.T, h *flotilla.Host, kind string, linger time.Duration) *jobBoard {
	b := &jobBoard{running: map[flotilla.GroupID]bool{}, returned: make(chan struct{})}
	go func() {
		defer close(b.returned)
		h.WhileLeader(ctx, kind, func(ctx context.Context, g *flotilla.Group) {
			if !slices.Contains(h.Groups(), g.ID()) {
				t.Errorf("a job runs for group %d, which the catalog lacks", g.ID())
			}
			b.mu.Lock()
			if b.running[g.ID()] {
				t.Errorf("two jobs of group %d overlap", g.ID())
			}
			b.running[g.ID()] = true
			b.mu.Unlock()

			<-ctx.Done()
			time.Sleep(linger)
			b.mu.Lock()
			delete(b.running, g.ID())
			b.mu.Unlock()
		})
	}()
	t.Cleanup(func() { <-b.returned })
	return b
}

func (b *jobBoard) groups() []flotilla.GroupID {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Sorted(maps.Keys(b.running))
}

func TestJobsFollowTheLeadersOfAKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 3, withShards())
		admin := c.Node(1).Admin()
		shards, err := admin.CreateGroups(t.Context(), "shard", 3)
		check(t, err)
		boards := map[flotilla.NodeID]*jobBoard{}
		for _, id := range c.Running() {
			boards[id] = runJobs(t.Context(), t, c.Node(id), "shard", 0)
		}
		expectJobs := func(when string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			synctest.Wait()
			for id, board := range boards {
				led := slices.DeleteFunc(slices.Clone(shards), func(g flotilla.GroupID) bool { return c.Leader(g) != id })
				if got := board.groups(); !slices.Equal(got, led) {
					t.Fatalf("%s, node %d runs the jobs of %v, and leads %v", when, id, got, led)
				}
			}
		}
		expectJobs("at first")

		later, err := admin.CreateGroup(t.Context(), "shard", nil)
		check(t, err)
		check(t, admin.DeleteGroup(t.Context(), shards[0]))
		shards = append(shards[1:], later)
		expectJobs("after a creation and a deletion")

		c.Partition(c.Leader(later))
		expectJobs("during a partition")
		c.Heal()
		expectJobs("after it")

		stopped := c.Leader(later)
		c.Kill(stopped)
		<-boards[stopped].returned
		expectJobs("after a node has stopped")
	})
}

// A job that is slow to end delays both the next job of its group and the return of WhileLeader.
func TestJobsOfAGroupDoNotOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 3, withShards())
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		first := c.Leader(1)
		other := first%3 + 1
		board := runJobs(ctx, t, c.Node(first), "", time.Minute)
		synctest.Wait()
		check(t, c.Node(first).Group(1).TransferLeader(ctx, other))
		check(t, c.Node(c.Leader(1)).Group(1).TransferLeader(ctx, first))

		time.Sleep(2 * time.Minute)
		if got := board.groups(); !slices.Equal(got, []flotilla.GroupID{1}) {
			t.Fatalf("the jobs of %v run, want that of group 1", got)
		}
		cancel()
		<-board.returned
		if got := board.groups(); len(got) > 0 {
			t.Errorf("WhileLeader has returned before the jobs of %v", got)
		}
	})
}

// The first replica of an imported group leads before the catalog has the group.
func TestJobBeginsWhenTheImportHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := clustertest.Start(t, 1, withShards()).Node(1)
		board := runJobs(t.Context(), t, h, "", 0)
		add(t, h, 1, 5)
		var export bytes.Buffer
		_, err := h.Group(1).Export(t.Context(), &export)
		check(t, err)
		imported, err := h.Admin().ImportGroup(t.Context(), "", &export)
		check(t, err)
		synctest.Wait()
		if got, want := board.groups(), []flotilla.GroupID{1, imported}; !slices.Equal(got, want) {
			t.Errorf("the jobs of %v run, want those of %v", got, want)
		}
	})
}

func TestJobsCostNothingAtOtherGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 3, withShards())
		h := c.Node(1)
		shards, err := h.Admin().CreateGroups(t.Context(), "shard", 12)
		check(t, err)
		time.Sleep(time.Minute)

		var mu sync.Mutex
		calls := 0
		go h.WhileLeader(t.Context(), "shard", func(context.Context, *flotilla.Group) {
			mu.Lock()
			defer mu.Unlock()
			calls++
		})
		time.Sleep(100 * time.Millisecond)
		synctest.Wait()
		led := 0
		for _, id := range shards {
			s, _ := h.Replica(id)
			if !s.Asleep {
				t.Errorf("group %d is awake", id)
			}
			if s.Leader == 1 {
				led++
			}
		}

		stacks := make([]byte, 16<<20)
		goroutines := strings.Count(string(stacks[:runtime.Stack(stacks, true)]), "startIfDue.func1(")
		mu.Lock()
		defer mu.Unlock()
		if calls != led || goroutines != led {
			t.Errorf("%d calls and %d goroutines for %d groups that are led here", calls, goroutines, led)
		}
	})
}

func TestWhileLeaderEndsWithItsGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 4, withShards()) // one node has no replica
		id, err := c.Node(1).Admin().CreateGroup(t.Context(), "shard", nil)
		check(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var calls sync.WaitGroup
		for _, node := range c.Running() {
			g := c.Node(node).Group(id)
			calls.Go(func() { g.WhileLeader(ctx, func(ctx context.Context) { <-ctx.Done() }) })
		}
		c.Leader(id)
		check(t, c.Node(1).Admin().DeleteGroup(ctx, id))
		calls.Wait()
		if ctx.Err() != nil {
			t.Error("WhileLeader has outlived its group")
		}
	})
}
