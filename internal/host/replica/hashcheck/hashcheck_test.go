package hashcheck

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

var must = testenv.Must

// testCluster is three nodes that each have a replica of every group. Node 1+g%3 leads group g.
type testCluster struct {
	mu    sync.Mutex
	nodes map[wire.NodeID]*fakeNode
	index wire.Index
	// intercept sees each request before it is served, and drops it by returning false. It is set
	// before the first pass.
	intercept func(to *fakeNode, q request) bool
}

type fakeNode struct {
	*testCluster
	*Checker
	id      wire.NodeID
	handler peerrpc.Func

	// Under world.mu.
	replicas         map[wire.GroupID]*fakeReplica
	deleted          wire.GroupID
	needed           bool // its groups have no majority without it
	writing, busiest int
}

type fakeReplica struct {
	state        string
	outOfService bool
}

type fakeSample struct {
	node    *fakeNode
	replica *fakeReplica
	done    chan struct{}
	err     error
}

func (s *fakeSample) Done() <-chan struct{}               { return s.done }
func (s *fakeSample) Result() (wire.Index, string, error) { return s.node.index, "text", s.err }
func (s *fakeSample) InService() (serves bool) {
	s.node.locked(func() { serves = !s.replica.outOfService })
	return serves
}
func (s *fakeSample) Quarantine(error) { s.node.locked(func() { s.replica.outOfService = true }) }

func (w *testCluster) locked(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
}

func (n *fakeNode) Led() (led []wire.GroupID) {
	for g := range wire.GroupID(20) {
		if r, _ := n.Replica(g); r.Leader == n.id {
			led = append(led, g)
		}
	}
	return led
}

func (n *fakeNode) Replica(g wire.GroupID) (r Replica, here bool) {
	n.locked(func() {
		if replica := n.replicas[g]; replica != nil {
			members := wire.Membership{Voters: []wire.NodeID{1, 2, 3}}
			r = Replica{Checkable: !replica.outOfService, Leader: wire.NodeID(1 + g%3), Changed: 1, Members: members}
			here = true
		}
	})
	return r, here
}

func (n *fakeNode) Deleted(g wire.GroupID) (deleted bool) {
	n.locked(func() { deleted = g == n.deleted })
	return deleted
}

func (n *fakeNode) Handle(_ string, handler peerrpc.Func) { n.handler = handler }

func (n *fakeNode) Call(ctx context.Context, to wire.NodeID, _ string, encoded []byte) ([]byte, error) {
	var q request
	err := codec.Unmarshal(encoded, &q, protocol)
	if err != nil || n.intercept != nil && !n.intercept(n.nodes[to], q) {
		return nil, io.ErrClosedPipe
	}
	return n.nodes[to].handler(ctx, n.id, encoded)
}

func (n *fakeNode) Sample(_ context.Context, g wire.GroupID, _ wire.Index, w io.Writer) (Sample, error) {
	s := &fakeSample{node: n, done: make(chan struct{})}
	n.locked(func() {
		n.writing++
		s.replica, n.busiest = n.replicas[g], max(n.busiest, n.writing)
	})
	go func() {
		defer close(s.done)
		defer n.locked(func() { n.writing-- })
		_, s.err = io.Copy(w, struct{ io.Reader }{strings.NewReader(s.replica.state)}) // in pieces
	}()
	return s, nil
}

func (n *fakeNode) Barrier(context.Context, wire.GroupID) error { return nil }
func (n *fakeNode) Alarm(context.Context, wire.GroupID) error   { return nil }
func (n *fakeNode) QuarantineDiverged(s Sample, why error)      { s.Quarantine(why) }
func (n *fakeNode) Busy() bool                                  { return false }

func (n *fakeNode) Since(wire.GroupID) wire.Index { return 5 }

func (n *fakeNode) DecidesWithout(wire.GroupID, []wire.NodeID) bool { return !n.needed }

func (n *fakeNode) outOfService() (groups []wire.GroupID) {
	n.locked(func() {
		for g, r := range n.replicas {
			if r.outOfService {
				groups = append(groups, g)
			}
		}
	})
	return groups
}

// newTestCluster has the groups from 1 on, with the state that stateOf gives each node.
func newTestCluster(t *testing.T, groups wire.GroupID, stateOf func(wire.NodeID) string) *testCluster {
	w := &testCluster{nodes: map[wire.NodeID]*fakeNode{}, index: 7}
	for id := wire.NodeID(1); id <= 3; id++ {
		n := &fakeNode{testCluster: w, id: id, replicas: map[wire.GroupID]*fakeReplica{}}
		for g := range groups {
			n.replicas[g+1] = &fakeReplica{state: stateOf(id)}
		}
		var err error
		n.Checker, err = Open(Config{
			Self:            id,
			Dir:             t.TempDir(),
			Interval:        time.Minute,
			ElectionTimeout: time.Second,
			Node:            n,
			Log:             slog.New(slog.DiscardHandler),
		})
		must(t, err)
		n.evidence.free = func(string) (int64, error) { return 1 << 40, nil }
		w.nodes[id] = n
	}
	return w
}

// run lets the nodes work for d.
func (w *testCluster) run(t *testing.T, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	var all sync.WaitGroup
	for _, n := range w.nodes {
		all.Go(func() { n.Run(ctx) })
	}
	all.Wait()
}

func thirdDiffers(id wire.NodeID) string {
	return map[bool]string{true: "evil", false: "good"}[id == 3]
}

func TestOneCheckAtATimeAndAtItsPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const groups = 6
		state := strings.Repeat("x", bytesPerSecond/4)
		w := newTestCluster(t, groups, func(wire.NodeID) string { return state })
		time.AfterFunc(time.Minute+time.Second, func() {
			if n := w.nodes[1].Stats().Bytes; n == 0 || n > bytesPerSecond*11/10 {
				t.Errorf("%d bytes were hashed in the first second", n)
			}
		})
		w.run(t, 10*time.Minute)
		for id, n := range w.nodes {
			if s := n.Stats(); n.busiest != 1 || s.Agreed != groups {
				t.Errorf("node %d has hashed %d states at once, and ended with %+v", id, n.busiest, s)
			}
		}
	})
}

// The replica is replaced before or after its vote in the second round. The new one must be
// outvoted twice itself.
func TestResultDoesNotHitALaterReplica(t *testing.T) {
	for _, at := range []step{stepBegin, stepEnd} {
		synctest.Test(t, func(t *testing.T) {
			w, rounds := newTestCluster(t, 1, thirdDiffers), 0
			w.intercept = func(to *fakeNode, q request) bool {
				if to.id != 3 || q.Step != at {
					return true
				}
				rounds++
				if rounds == 2 {
					time.Sleep(time.Millisecond) // the first round is concluded by then
					w.locked(func() { to.replicas[1].outOfService, to.replicas[1] = true, &fakeReplica{state: "evil"} })
				}
				return true
			}
			w.run(t, 90*time.Second)
			if n := w.nodes[3]; rounds != 2 || len(n.outOfService()) > 0 || n.IsMarked(1, 5) {
				t.Errorf("replaced at step %d, %d rounds: the new replica is out of service or marked", at, rounds)
			}
		})
	}
}

func TestMemberOutlivesASilentLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t, 1, thirdDiffers)
		healed := time.Now().Add(90 * time.Second)
		w.intercept = func(_ *fakeNode, q request) bool { return q.Step <= stepBegin || time.Now().After(healed) }
		w.run(t, 150*time.Second)
		if outOfService := w.nodes[3].outOfService(); len(outOfService) != 1 {
			t.Errorf("the pass after the partition has found %v", outOfService)
		}
	})
}

func TestEvidenceIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const groups = maxStates + 3
		w := newTestCluster(t, groups, thirdDiffers)
		n := w.nodes[3]
		w.run(t, 10*time.Minute)
		files, _ := filepath.Glob(filepath.Join(n.evidence.dir, "*"+stateSuffix+"*"))
		if len(n.outOfService()) != maxStates || len(n.Diverged()) != maxStates ||
			len(n.KeptInService()) != groups-maxStates || len(files) != maxStates {
			t.Fatalf("out of service: %v, reported: %v, states: %v", n.outOfService(), n.Diverged(), files)
		}

		gone, renewed := n.Diverged()[0], n.Diverged()[1]
		n.deleted = gone
		w.run(t, time.Minute)
		if files, _ := filepath.Glob(n.evidence.path(gone, ".*")); len(files) != 2 || n.IsMarked(gone, 5) {
			t.Errorf("a deleted group has left %v, want its state and report", files)
		}

		must(t, n.ResetReplica(renewed))
		marks, err := MarkedIn(n.cfg.Dir, n.Since)
		if err != nil || len(marks) != maxStates-2 || n.IsMarked(renewed, 5) {
			t.Errorf("marks: %v, %v", marks, err)
		}
	})
}

func TestReplicaStaysInServiceUntilItCanSafelyGo(t *testing.T) {
	for name, block := range map[string]func(n *fakeNode, on bool){
		"the disk is full": func(n *fakeNode, on bool) {
			n.evidence.free = func(string) (int64, error) {
				return map[bool]int64{true: minFreeBytes, false: 1 << 40}[on], nil
			}
		},
		"the group needs it": func(n *fakeNode, on bool) { n.needed = on },
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestCluster(t, 1, thirdDiffers)
			n := w.nodes[3]
			block(n, true)
			w.run(t, 150*time.Second)
			if len(n.outOfService()) > 0 || n.IsMarked(1, 5) || len(n.KeptInService()) != 1 {
				t.Fatalf("%s: out of service: %v, spared: %v", name, n.outOfService(), n.KeptInService())
			}
			block(n, false)
			w.run(t, 90*time.Second)
			if len(n.outOfService()) != 1 || len(n.KeptInService()) > 0 {
				t.Errorf("after %s: out of service: %v, spared: %v", name, n.outOfService(), n.KeptInService())
			}
		})
	}
}

func TestSecondCaseIsOnlyReportedWhileTheFirstIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t, 1, thirdDiffers)
		n := w.nodes[3]
		w.run(t, 90*time.Second)
		must(t, n.ResetReplica(1))
		must(t, os.Remove(n.evidence.path(1, reportSuffix)))
		n.replicas[1] = &fakeReplica{state: "ugly"}
		w.run(t, 10*time.Minute)
		state, err := os.ReadFile(n.evidence.path(1, stateSuffix))
		if string(state) != "evil" || len(n.outOfService()) > 0 ||
			!slices.Equal(n.KeptInService(), []wire.GroupID{1}) || n.Stats().Outvoted != 4 {
			t.Fatalf("kept: %q, %v; out of service: %v, spared: %v, %+v",
				state, err, n.outOfService(), n.KeptInService(), n.Stats())
		}

		must(t, os.RemoveAll(n.evidence.dir))
		w.run(t, 90*time.Second)
		if len(n.outOfService()) != 1 {
			t.Error("the replica stays although the evidence is gone")
		}
	})
}

// Node 1 goes out of service after its vote in the second round, before node 3 has given its own.
func TestVoteEndsWithItsReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t, 1, thirdDiffers)
		w.intercept = func(to *fakeNode, q request) bool {
			if _, suspected := to.suspicionOf(1); to.id == 3 && q.Step == stepPoll && suspected {
				w.locked(func() { w.nodes[1].replicas[1].outOfService = true })
			}
			return true
		}
		w.run(t, 90*time.Second)
		if len(w.nodes[1].outOfService()) != 1 || len(w.nodes[3].outOfService()) > 0 {
			t.Errorf("out of service: %v on node 1, %v on node 3", w.nodes[1].outOfService(), w.nodes[3].outOfService())
		}
	})
}

func TestOnlyTheLeadersRequestsCount(t *testing.T) {
	for from, want := range map[wire.NodeID]int{1: 0, 2: 1, 9: 0} {
		synctest.Test(t, func(t *testing.T) {
			w := newTestCluster(t, 1, func(wire.NodeID) string { return "good" })
			n := w.nodes[3]
			votes := []vote{{1, w.index, "text", "other"}, {2, w.index, "text", "other"}}
			go func() {
				for _, s := range []step{stepBegin, stepPoll, stepEnd, stepBegin, stepPoll, stepEnd} {
					_, _ = n.handler(t.Context(), from, codec.Marshal(
						&request{Step: s, Group: 1, Votes: votes}, protocol,
					))
				}
			}()
			w.run(t, 30*time.Second)
			if len(n.outOfService()) != want {
				t.Errorf("after two rounds of node %d, out of service: %v", from, n.outOfService())
			}
		})
	}
}

func TestMarkerConcernsOneReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t, 1, thirdDiffers)
		w.run(t, 90*time.Second)
		restarted, err := Open(w.nodes[3].cfg)
		must(t, err)
		for since, want := range map[wire.Index]bool{5: true, 9: false, wire.MaxNumber: true} {
			if restarted.IsMarked(1, since) != want {
				t.Errorf("the replica since %d is marked as diverged: %v", since, !want)
			}
		}
	})
}

func TestCheckLogIsUsedOnlyIntactAndInItsGeneration(t *testing.T) {
	dir, want := t.TempDir(), lastCheck{Group: 4, Index: 9, Disputed: true}
	n, err := openCheckLog(dir, 1)
	must(t, err)
	n.set(want)
	must(t, n.save(func(wire.GroupID) bool { return true }))
	n, err = openCheckLog(dir, 1)
	if err != nil || n.of(4) != want {
		t.Errorf("read %+v, %v", n.of(4), err)
	}

	n, err = openCheckLog(dir, 2)
	if err != nil || n.of(4) == want {
		t.Errorf("another generation has read %+v, %v", n.of(4), err)
	}

	b, err := os.ReadFile(n.path)
	must(t, err)
	b[len(b)-2]++
	must(t, os.WriteFile(n.path, b, 0o600))
	n, err = openCheckLog(dir, 1)
	if err == nil || n.of(4) != (lastCheck{}) {
		t.Errorf("a damaged file has given %+v, %v", n.of(4), err)
	}
}
