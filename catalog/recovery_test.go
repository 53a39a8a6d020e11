package catalog

import (
	"bytes"
	"testing"

	"flotilla/internal/level"
	"flotilla/raft/wire"
)

func TestRecover(t *testing.T) {
	one := []wire.NodeID{1}
	v := View{
		Born: true, Applied: 10, Epoch: 3, EpochTerm: 3, Settings: Settings{Groups: 1, Replication: 1}, Routing: Routing{Version: 1},
		Topology: Topology{Version: 1, Nodes: []Node{{ID: 1, Addr: "a:1", State: NodeListed}, {ID: 2, Addr: "a:2", State: NodeListed}}},
		Groups:   []Group{Group{Voters: one}.Founded(), Group{ID: 1, Voters: one}.Founded()},
	}
	for i := range v.Routing.Shards {
		v.Routing.Shards[i] = 1
	}
	do := func(c Change) Result { // the state goes through its encoding each time
		t.Helper()
		next, results, err := v.After(v.Applied+1, []Command{{Index: v.Applied + 1, Term: 9, Data: c.Append(nil)}})
		if err != nil {
			t.Fatal(err)
		}
		var state bytes.Buffer
		_, _ = next.WriteState(&state)
		read, err := ReadState(next.Applied, &state)
		if err != nil {
			t.Fatal(err)
		}
		v = *read
		r, _ := ParseResult(results[0])
		return r
	}
	c := Recover{Gone: []wire.NodeID{2, 3}, Observed: 50_000, Unknown: []wire.GroupID{1, 7}}
	do(c)
	do(c) // as after an interruption
	if r := v.Recovery(); r.Index != 11 || r.Epoch != 50_001 || r.FirstSkipped != 2 || v.Level() != level.Numbered {
		t.Errorf("%+v at level %d", r, v.Level())
	}
	for _, id := range c.Gone {
		if r := do(ListNode{ID: id, Addr: "b:1"}); r.Outcome != RefusedRemoved {
			t.Errorf("node %d comes back: %v", id, r)
		}
	}
	if r := do(CreateGroup{ID: 2, Voters: one}); !r.Outcome.Refused() {
		t.Errorf("a skipped id is given on request: %v", r)
	}
	if r := do(CreateGroup{Voters: one}); r.Outcome != Done || r.Value < recoveryGroupLeap {
		t.Errorf("the next group: %v", r)
	}
	if v.Spent = v.freeGroup(); v.Swept(7) || !v.Swept(8) {
		t.Errorf("after a sweep the unknown replica is swept: %t, another skipped id: %t", v.Swept(7), v.Swept(8))
	}
}
