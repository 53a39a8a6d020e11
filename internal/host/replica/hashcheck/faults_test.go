package hashcheck

import (
	"context"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// oneOfFive is a node of a group with five voters. It is not connected to node 3.
type oneOfFive struct{ *fakeNode }

func (n oneOfFive) Replica(g wire.GroupID) (Replica, bool) {
	r, here := n.fakeNode.Replica(g)
	r.Members = wire.Membership{Voters: []wire.NodeID{1, 2, 3, 4, 5}}
	return r, here
}

func (n oneOfFive) DecidesWithout(_ wire.GroupID, others []wire.NodeID) bool {
	return len(slices.DeleteFunc(slices.Clone(others), func(id wire.NodeID) bool { return id == n.id || id == 3 })) >= 3
}

func TestOutvotedReplicasDoNotCountOnEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &testCluster{nodes: map[wire.NodeID]*fakeNode{}, index: 7}
		for i, state := range []string{"good", "good", "good", "evil", "evil"} {
			n := &fakeNode{
				testCluster: w,
				id:          wire.NodeID(i + 1),
				replicas:    map[wire.GroupID]*fakeReplica{1: {state: state}},
			}
			var err error
			n.Checker, err = Open(Config{
				Self:            n.id,
				Dir:             t.TempDir(),
				Interval:        time.Minute,
				ElectionTimeout: time.Second,
				Node:            oneOfFive{n},
				Log:             slog.New(slog.DiscardHandler),
			})
			must(t, err)
			n.evidence.free = func(string) (int64, error) { return 1 << 40, nil }
			w.nodes[n.id] = n
		}

		w.run(t, 90*time.Second)
		for _, n := range []*fakeNode{w.nodes[4], w.nodes[5]} {
			if len(n.outOfService()) > 0 || len(n.KeptInService()) != 1 {
				t.Errorf("node %d is out of service in %v and spared in %v", n.id, n.outOfService(), n.KeptInService())
			}
		}
	})
}

// besideLaggard is a node of a world in which node 1 leads all groups, and node 3 never reaches a
// barrier.
type besideLaggard struct {
	*fakeNode
	barriers *atomic.Int64
}

func (n besideLaggard) Barrier(context.Context, wire.GroupID) error {
	n.barriers.Add(1)
	return nil
}

func (n besideLaggard) Sample(ctx context.Context, g wire.GroupID, after wire.Index, w io.Writer) (Sample, error) {
	if n.id != 3 {
		return n.fakeNode.Sample(ctx, g, after, w)
	}
	s := &fakeSample{node: n.fakeNode, replica: n.replicas[g], done: make(chan struct{}), err: context.Canceled}
	context.AfterFunc(ctx, func() { close(s.done) })
	return s, nil
}

func (n besideLaggard) Replica(g wire.GroupID) (Replica, bool) {
	r, here := n.fakeNode.Replica(g)
	r.Leader = 1
	return r, here
}

func (n besideLaggard) Led() (led []wire.GroupID) {
	for g := range wire.GroupID(len(n.replicas)) {
		led = append(led, g+1)
	}
	return led
}

func TestLaggardDelaysOneRoundOfAPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const groups, passes = 10, 10
		w := newTestCluster(t, groups, func(wire.NodeID) string { return "good" })
		barriers := new(atomic.Int64)
		for _, n := range w.nodes {
			n.cfg.Node, n.cfg.Interval = besideLaggard{n, barriers}, time.Hour
		}
		w.run(t, passes*time.Hour)
		if n, agreed := barriers.Load(), w.nodes[1].Stats().Agreed; n > groups+passes || agreed < groups {
			t.Errorf("%d passes have woken unchanged groups %d times, and %d rounds have agreed", passes, n, agreed)
		}
	})
}

func TestUnreadableMarkerIsAnError(t *testing.T) {
	dir := t.TempDir()
	must(t, os.MkdirAll(MarkerPath(dir, 1), 0o700))
	if _, err := openEvidence(dir); err == nil {
		t.Error("the replica would start as if it had no mark")
	}
}
