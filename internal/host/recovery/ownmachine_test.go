package recovery

import (
	"context"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/kv"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

type (
	ownMachine struct{}
	wrapper    struct{ multiraft.StateMachine }
	// holder does not embed its machine.
	holder struct {
		ownMachine
		inner *kv.Machine
	}
)

func (ownMachine) Apply([]multiraft.Command) ([][]byte, error) { return nil, nil }
func (ownMachine) Query([]byte) ([]byte, error)                { return nil, nil }

func TestTypeOfMachine(t *testing.T) {
	loop := &wrapper{}
	loop.StateMachine = loop
	for name, c := range map[string]struct {
		machine multiraft.StateMachine
		want    machinestate.MachineType
	}{
		"none":          {nil, machinestate.UnknownMachine},
		"kv":            {kv.New(), machinestate.KVMachine},
		"own":           {&ownMachine{}, machinestate.OwnMachine},
		"wrapped own":   {wrapper{ownMachine{}}, machinestate.OwnMachine},
		"wrapped twice": {&wrapper{wrapper{kv.New()}}, machinestate.KVWrapper},
		"held":          {&holder{inner: kv.New()}, machinestate.KVWrapper},
		"held later":    {&holder{}, machinestate.KVWrapper},
		"a loop":        {loop, machinestate.OwnMachine},
	} {
		if got := machinestate.TypeOf(c.machine); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

// A node of version 0.10 queries each machine, and then orders a first command of kv. The survivor
// has no engine here, so it would panic if it passed either on.
func TestSurvivorShieldsAnOwnMachineFromAnOldDirector(t *testing.T) {
	calls := peerrpc.New(1, nil)
	s := &Survivor{
		View:    func() *catalog.View { return new(catalog.View) },
		Machine: func(wire.GroupID) machinestate.MachineType { return machinestate.OwnMachine },
	}
	s.Serve(calls)
	_, err := queryService.Call(t.Context(), calls, 1, replicaQuery{1, kv.AppendGet(nil, []byte{0})})
	if wire.CodeOf(err) != wire.CodeBadRequest {
		t.Errorf("the query: %v", err)
	}
	order := GroupOrder{Group: 1, Survivors: ids{1}, First: FirstOfKV(time.Now())}
	if _, err := leadGroupService.Call(t.Context(), calls, 1, order); wire.CodeOf(err) != wire.CodeBadRequest {
		t.Errorf("the order: %v", err)
	}
}

func TestOnlyAnOwnMachineNeedsUpgradedSurvivors(t *testing.T) {
	for _, machine := range []multiraft.StateMachine{kv.New(), ownMachine{}} {
		n := newLastNode(2, func(_ wire.GroupID, r *ReplicaReport) {
			r.Top, r.Machine = level.Version10, machinestate.UnknownMachine
		})
		queryService.Serve(n, func(_ context.Context, _ wire.NodeID, q replicaQuery) ([]byte, error) {
			return machine.Query(q.Query)
		})
		_, err := Groups{At: n}.Plan(t.Context(), ops.LostGroups{})
		isRefused := wire.CodeOf(err) == wire.CodeUnsafe && strings.Contains(err.Error(), "upgrade node 1")
		if isKV := machinestate.TypeOf(machine) == machinestate.KVMachine; isKV && err != nil || !isKV && !isRefused {
			t.Errorf("the plan for %T: %v", machine, err)
		}
	}
}
