package steward

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestDecide(t *testing.T) {
	ours := catalog.Group{ID: 1, Voters: []wire.NodeID{1, 2, 3}}.Founded()
	theirs := catalog.Group{ID: 1, Voters: []wire.NodeID{2, 3}}.Founded()
	left := theirs
	left.Left = []catalog.Since{{Node: 1, Index: 4}}
	newer := wire.Membership{Index: 9, Voters: []wire.NodeID{1, 2}}
	for _, c := range []struct {
		name  string
		group catalog.Group
		here  []Replica
		want  []Action
	}{
		{"in place", ours, []Replica{{Group: 1}}, nil},
		{"missing", ours, nil, []Action{CreateReplica{&ours}}},
		{"no member", theirs, []Replica{{Group: 1}}, []Action{ConfirmQuorum{}, RemoveReplica{}}},
		{"deleted", catalog.Group{ID: 1, Deleted: true}, []Replica{{Group: 1}}, []Action{RemoveReplica{}}},
		{"ended", left, nil, []Action{RemoveReplica{}, Propose{catalog.ReplicaEnded{ID: 1, Node: 1, Generation: 7, Index: 4}}}},
		{"unreported", ours, []Replica{{Group: 1, Leads: true, Members: newer}}, []Action{Barrier{}, Propose{catalog.ReportMembers{ID: 1, Members: newer}}}},
		{"out of service", ours, []Replica{{Group: 1, Leads: true, Out: true, Members: newer}}, nil},
		{"damaged", ours, []Replica{{Group: 1, Damaged: true}}, []Action{Propose{catalog.ReplicaBroken{ID: 1, Node: 1, Generation: 7}}}},
		{"group 0 damaged too", ours, []Replica{{Damaged: true}, {Group: 1, Damaged: true}}, []Action{ReplaceDisk{}}},
	} {
		view := &catalog.View{Identity: catalog.Identity{Generation: 7}, Groups: []catalog.Group{c.group}}
		var got []Action
		for _, task := range Decide(&Observation{Self: 1, View: view, Replicas: c.here, CanReplaceDisk: true}).Tasks {
			got = append(got, task.Actions...)
		}
		if !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: %#v, want %#v", c.name, got, c.want)
		}
	}
}

func TestPlanStopsAtARefusal(t *testing.T) {
	task := planTask(1, nil)
	for _, c := range []struct {
		outcome      catalog.Outcome
		stops, fails bool
	}{
		{0, false, false},
		{catalog.Done, false, false},
		{catalog.RefusedVersion, true, false},
		{catalog.RefusedInvalid, true, true},
	} {
		stops, err := task.Stops(catalog.Result{Outcome: c.outcome}, nil)
		if stops != c.stops || (err != nil) != c.fails {
			t.Errorf("%v: stops %t with %v", c.outcome, stops, err)
		}
	}
}

func TestSchedule(t *testing.T) {
	s, now, task := NewSchedule(), time.Unix(1, 0), groupTask(0, "")
	if !s.Begin(&task, now) || s.Begin(&task, now) {
		t.Error("want one task per key")
	}
	s.End(&task, errors.New("failed"), now)
	if s.Begin(&task, now) || !s.Begin(&task, now.Add(backoffAfterError)) {
		t.Error("want a backoff after a failure")
	}
	for id := wire.GroupID(1); id <= maxTasks; id++ {
		if other := groupTask(id, ""); s.Begin(&other, now) != (id < maxTasks) {
			t.Errorf("wrong answer while %d tasks run", id)
		}
	}
}

// A running import may be between storing its snapshot and its log. It delays the removal of
// leftovers and nothing else.
func TestRunningImportsDelayOnlyLeftovers(t *testing.T) {
	const orphan, deleted, cutOff = 3, 4, 5
	view := &catalog.View{
		Groups:  []catalog.Group{{ID: orphan, Deleted: true}, {ID: deleted, Deleted: true}},
		Imports: []catalog.Import{{ID: cutOff, Node: 1, Token: 9}},
	}
	for running := range 3 {
		o := Observation{
			Self: 1, View: view, Replicas: []Replica{{Group: deleted}}, Strays: []wire.GroupID{orphan, cutOff},
			Importing: func(token uint64) bool { return token != 9 }, RunningImports: running,
		}
		want := map[wire.GroupID][]Action{
			deleted: {RemoveReplica{}},
			cutOff:  {Propose{catalog.EndImport{ID: cutOff, Token: 9}}},
		}
		if running == 0 {
			want[orphan] = []Action{RemoveReplica{}}
		}

		got := map[wire.GroupID][]Action{}
		for _, task := range Decide(&o).Tasks {
			got[task.Key.Group] = append(got[task.Key.Group], task.Actions...)
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("%d running imports: %#v, want %#v", running, got, want)
		}
	}
}

// The file of a group that has moved away may be its last one. Only the first of a group's tasks is
// started, so that one must ask for a quorum, also while an import runs.
func TestMovedFileWaitsForAQuorum(t *testing.T) {
	moved := catalog.Group{ID: 1, Voters: []wire.NodeID{2, 3}}.Founded()
	moved.Left = []catalog.Since{{Node: 1, Index: 4}}
	for running := range 2 {
		tasks := Decide(&Observation{
			Self:           1,
			View:           &catalog.View{Groups: []catalog.Group{moved}},
			Strays:         []wire.GroupID{moved.ID},
			Importing:      func(uint64) bool { return true },
			RunningImports: running,
		}).Tasks
		want := []Action{ConfirmQuorum{}, RemoveReplica{}}
		if len(tasks) == 0 || !reflect.DeepEqual(tasks[0].Actions, want) {
			t.Errorf("%d running imports: the tasks are %#v, want %#v first", running, tasks, want)
		}
	}
}

// orphanNode has no replicas, and a snapshot of group 3.
type orphanNode struct {
	Engine
	listing func() // called by HasSnapshot
	removed int
}

func (n *orphanNode) Changed() []wire.GroupID              { return []wire.GroupID{3} }
func (n *orphanNode) Replica(wire.GroupID) (Replica, bool) { return Replica{}, false }
func (n *orphanNode) HasSnapshot(id wire.GroupID) bool {
	n.listing()
	return id == 3
}

func (n *orphanNode) Remove(context.Context, wire.GroupID) error {
	n.removed++
	return nil
}

// An import that begins while the orphaned groups are listed may own one of them.
func TestRunningImportsAreCountedAfterOrphans(t *testing.T) {
	n := &orphanNode{}
	s := New(Config{
		Self: 1, Engine: n, Meta: fixedMeta{&catalog.View{Groups: []catalog.Group{{ID: 3, Deleted: true}}}},
		Peers: func() map[wire.NodeID]wire.Generation { return nil },
	})
	for want, running := range []bool{true, false} {
		n.listing = func() { s.setImportRunning(9, running) }
		s.startDueTasks(t.Context())
		s.tasks.Wait()
		if n.removed != want {
			t.Fatalf("import running %t: %d removals, want %d", running, n.removed, want)
		}
	}
}

func TestFailingTransfersBackOff(t *testing.T) {
	s, now, task := NewSchedule(), time.Unix(1, 0), groupTask(1, "")
	task.maxBackoff = maxTransferBackoff
	for range 2 {
		for _, ms := range []time.Duration{500, 1000, 2000, 4000, 8000, 10000, 10000} {
			s.End(&task, errors.New("declined"), now)
			now = now.Add(ms * time.Millisecond)
			if s.Begin(&task, now.Add(-1)) || !s.Begin(&task, now) {
				t.Fatalf("the rest is not %d ms", ms)
			}
		}
		s.End(&task, nil, now)
	}
}
