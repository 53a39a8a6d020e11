package steward

import (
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
		{"no member", theirs, []Replica{{Group: 1}}, []Action{RemoveReplica{}}},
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
	}{{0, false, false}, {catalog.Done, false, false}, {catalog.RefusedVersion, true, false}, {catalog.RefusedInvalid, true, true}} {
		if stops, err := task.Stops(catalog.Result{Outcome: c.outcome}, nil); stops != c.stops || (err != nil) != c.fails {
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
	if s.Begin(&task, now) || !s.Begin(&task, now.Add(restAfterError)) {
		t.Error("want a rest after a failure")
	}
	for id := wire.GroupID(1); id <= maxTasks; id++ {
		if other := groupTask(id, ""); s.Begin(&other, now) != (id < maxTasks) {
			t.Errorf("wrong answer while %d tasks run", id)
		}
	}
}
