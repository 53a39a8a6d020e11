package steward

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

var must = testenv.Must

// A task that times out is reported like any failure. A task that is cancelled because the node
// stops is not.
func TestStuckStepsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reported []StepFailed
		stuck := func(ctx context.Context) error {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		s := New(Config{Replace: stuck, Events: func(e StepFailed) { reported = append(reported, e) }})
		first := groupTask(1, "stick", ReplaceDisk{})
		second := groupTask(2, "stick", ReplaceDisk{})
		s.start(t.Context(), &first)
		s.tasks.Wait()
		if len(reported) != 1 || reported[0].Group != 1 || !errors.Is(reported[0].Err, context.DeadlineExceeded) {
			t.Errorf("told %+v", reported)
		}

		ctx, cancel := context.WithCancel(t.Context())
		s.start(ctx, &second)
		cancel()
		s.tasks.Wait()
		if len(reported) != 1 {
			t.Errorf("told of the node's end, too: %+v", reported)
		}
	})
}

// slowCreate is a node that needs a replica of group 1. Creating it lasts until finish is closed.
type slowCreate struct {
	Engine
	finish   chan struct{}
	observed func() // called when Replica has its answer
	created  atomic.Int32
}

func (n *slowCreate) Changed() []wire.GroupID       { return []wire.GroupID{1} }
func (n *slowCreate) HasSnapshot(wire.GroupID) bool { return false }

func (n *slowCreate) Replica(id wire.GroupID) (Replica, bool) {
	if id == 1 {
		defer n.observed()
	}
	return Replica{Group: id}, n.created.Load() > 0
}

func (n *slowCreate) Create(context.Context, *catalog.Group) error {
	<-n.finish
	n.created.Add(1)
	return nil
}

// Each Create makes a state machine. A second one would open the files of the first, and never
// be closed.
func TestTaskThatEndsDuringAPassIsNotRepeated(t *testing.T) {
	n := &slowCreate{finish: make(chan struct{}), observed: func() {}}
	view := &catalog.View{Groups: []catalog.Group{catalog.Group{ID: 1, Voters: []wire.NodeID{1}}.Founded()}}
	s := New(Config{
		Self:   1,
		Engine: n,
		Meta:   fixedMeta{view},
		Peers:  func() map[wire.NodeID]wire.Generation { return nil },
	})
	s.startDueTasks(t.Context())
	n.observed = func() {
		close(n.finish)
		s.tasks.Wait()
	}
	s.startDueTasks(t.Context())
	s.tasks.Wait()
	if n.created.Load() != 1 {
		t.Errorf("the replica was created %d times", n.created.Load())
	}
}
