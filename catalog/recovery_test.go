package catalog

import (
	"bytes"
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestRecover(t *testing.T) {
	one := []wire.NodeID{1}
	v := View{
		Born:      true,
		Applied:   10,
		Epoch:     3,
		EpochTerm: 3,
		Settings:  Settings{Groups: 1, Replication: 1},
		Routing:   Routing{Version: 1},
		Topology: Topology{
			Version: 1,
			Nodes:   []Node{{ID: 1, Addr: "a:1", State: NodeListed}, {ID: 2, Addr: "a:2", State: NodeListed}},
		},
		Groups: []Group{Group{Voters: one}.Founded(), Group{ID: 1, Voters: one}.Founded()},
	}
	for i := range v.Routing.Shards {
		v.Routing.Shards[i] = 1
	}

	do := func(c Change) Result { // the state goes through its encoding each time
		t.Helper()
		next, results, err := v.After(v.Applied+1, []Command{{Index: v.Applied + 1, Term: 9, Data: c.Append(nil)}})
		must(t, err)
		var state bytes.Buffer
		_, _ = next.WriteState(&state)
		read, err := ReadState(next.Applied, &state)
		must(t, err)
		v = *read
		r, _ := ParseResult(results[0])
		return r
	}
	do(CreateGroup{ID: 500, Voters: one})
	do(DeleteGroup{ID: 500})
	c := Recover{Applied: 8, Gone: []wire.NodeID{2, 3}, Observed: 50_000, Unknown: []wire.GroupID{1, 7}}
	do(c)
	do(c) // as after an interruption
	r := v.Recovery()
	if r.Index != 13 || r.Epoch != 50_001 || r.Forks[1].Epoch != r.Epoch || v.Level() != level.Numbered {
		t.Errorf("%+v at level %d", r, v.Level())
	}

	for _, id := range c.Gone {
		if r := do(ListNode{ID: id, Addr: "b:1"}); r.Outcome != RefusedRemoved {
			t.Errorf("node %d comes back: %v", id, r)
		}
	}
	if r := do(CreateGroup{ID: 2, Voters: one}); r != (Result{RefusedSkipped, uint64(v.Recovery().FirstFree)}) {
		t.Errorf("a skipped id on request: %v", r)
	}

	if r := do(CreateGroup{Voters: one}); r.Outcome != Done || r.Value < recoveryGroupJump {
		t.Errorf("the next group: %v", r)
	}
	between := v.Recovery().FirstFree
	do(DeleteGroup{ID: between})
	do(Recover{Gone: []wire.NodeID{4}, Applied: v.Applied})
	if r := v.Recovery(); r.Index != v.Applied ||
		r.Forks[0] != (Fork{50_001, 8, 2, 7 + recoveryGroupJump}) ||
		!slices.Equal(r.Gone, nodes(2, 3, 4)) {
		t.Errorf("after a second recovery: %+v", r)
	}

	v.Spent = v.NextGroupID()
	v.Groups = slices.DeleteFunc(v.Groups, func(g Group) bool { return collectable(&g, v.Recovery().Forks) })
	for id, deleted := range map[wire.GroupID]bool{
		2:           false,
		7:           false,
		500:         true,
		between - 1: false,
		between:     true,
		between + 1: false,
	} {
		if g, _ := v.FindGroup(id); g.Deleted != deleted {
			t.Errorf("after a sweep, group %d counts as deleted: %t", id, g.Deleted)
		}
	}
}

func TestShutOutMovesNoCounter(t *testing.T) {
	one := nodes(1)
	v := &View{
		Born:      true,
		Applied:   10,
		Epoch:     3,
		EpochTerm: 3,
		Settings:  Settings{Groups: 1, Replication: 1},
		Routing:   Routing{Version: 1},
		Topology: Topology{
			Version: 1,
			Nodes:   []Node{{ID: 1, Addr: "a:1", State: NodeListed}, {ID: 2, Addr: "a:2", State: NodeListed}},
		},
		Groups: []Group{Group{Voters: one}.Founded(), Group{ID: 1, Voters: one}.Founded()},
	}
	for i := range v.Routing.Shards {
		v.Routing.Shards[i] = 1
	}

	for _, step := range []struct {
		change Change
		want   Outcome
	}{
		{RaiseLevel{To: level.Version05, Founders: nodes(1, 2)}, Done},
		{ShutOut{nodes(2, 9)}, RefusedUnknown},
		{ShutOut{nodes(2)}, Done},
		{ShutOut{nodes(2)}, Unchanged},
	} {
		next, results, err := v.After(v.Applied+1, []Command{{
			Index: v.Applied + 1,
			Term:  3,
			Data:  step.change.Append(nil),
		}})
		must(t, err)
		var state bytes.Buffer
		_, _ = next.WriteState(&state)
		v, err = ReadState(next.Applied, &state)
		must(t, err)
		if r, _ := ParseResult(results[0]); r.Outcome != step.want {
			t.Fatalf("%+v: %v, want %v", step.change, r.Outcome, step.want)
		}
	}

	n, _ := v.Topology.Find(2)
	if r := v.Recovery(); n.State != NodeRemoved || !r.equal(&Recovery{Gone: nodes(2)}) || v.Epoch != 3 {
		t.Errorf("node 2 is %v at epoch %d, with %+v", n.State, v.Epoch, r)
	}
}
