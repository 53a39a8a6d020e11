package peerrpc

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

var addService = NewService("add", GroupID, GroupID)

// adders returns node 9, which lacks addService. Nodes 1 to 3 add their id to the request, after as
// many seconds.
func adders() (caller *Exchange, running *atomic.Int32) {
	nodes, running := map[wire.NodeID]*Exchange{}, new(atomic.Int32)
	for id := wire.NodeID(1); id <= 3; id++ {
		nodes[id] = New(id, nil)
		addService.Serve(nodes[id], func(ctx context.Context, _ wire.NodeID, n wire.GroupID) (wire.GroupID, error) {
			running.Add(1)
			defer running.Add(-1)
			return n + wire.GroupID(id), syncutil.Sleep(ctx, time.Duration(id)*time.Second)
		})
	}
	return New(9, func(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error) {
		return nodes[to].Serve(ctx, 9, request)
	}), running
}

func TestMalformedBytesReachNeitherHandlerNorCaller(t *testing.T) {
	caller, _ := adders()
	_, err := caller.Call(t.Context(), 1, addService.Name, []byte{1, 2})
	if wire.CodeOf(err) != wire.CodeBadRequest {
		t.Errorf("a malformed request: %v", err)
	}
	caller.Handle(addService.Name, func(context.Context, wire.NodeID, []byte) ([]byte, error) {
		return []byte{1, 2}, nil
	})
	got, err := addService.Call(t.Context(), caller, 9, 1)
	if got != 0 || wire.CodeOf(err) != wire.CodeInternal {
		t.Errorf("a malformed reply: %d, %v", got, err)
	}
}

func TestEachYieldsAnswersAsTheyArriveAndEndsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, running := adders()
		began := time.Now()
		var got []Answer[wire.GroupID]
		for a := range addService.Each(t.Context(), caller, []wire.NodeID{3, 2, 1}, 10) {
			got = append(got, a)
			if len(got) == 2 {
				break
			}
		}
		if !slices.Equal(got, []Answer[wire.GroupID]{{1, 11, nil}, {2, 12, nil}}) ||
			time.Since(began) != 2*time.Second ||
			running.Load() != 0 {
			t.Errorf("got %v after %v, and %d calls still run", got, time.Since(began), running.Load())
		}
	})
}

func TestGatherLeavesOutLateNodesAndThoseWithoutTheService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, _ := adders()
		ctx := testenv.Context(t, 2500*time.Millisecond)
		got := addService.Gather(ctx, caller, []wire.NodeID{1, 2, 3, 9}, 10)
		if !maps.Equal(got, map[wire.NodeID]wire.GroupID{1: 11, 2: 12}) {
			t.Errorf("got %v", got)
		}
	})
}
