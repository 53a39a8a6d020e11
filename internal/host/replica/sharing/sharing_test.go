package sharing

import (
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

func TestWhichMachinesAreOneObject(t *testing.T) {
	type fsm struct {
		multiraft.StateMachine
		N int
	}
	type adapter struct{ inner *fsm }
	type view struct {
		inner *fsm
		group wire.GroupID
	}
	one, table := new(fsm), map[string]int{}
	for name, c := range map[string]struct {
		a, b any
		same bool
	}{
		"one pointer":         {one, one, true},
		"one map":             {table, table, true},
		"adapters by value":   {adapter{one}, adapter{one}, true},
		"adapters by pointer": {&adapter{one}, &adapter{one}, true},
		"equal views":         {view{one, 1}, view{one, 1}, true},
		"a view per group":    {view{one, 1}, view{one, 2}, false},
		"two pointers":        {one, new(fsm), false},
		"no state":            {&struct{}{}, &struct{}{}, false},
		"constant values":     {fsm{N: 1}, fsm{N: 1}, false},
	} {
		a := ObjectOf(c.a)
		b := ObjectOf(c.b)
		if same := a != nil && a == b; same != c.same {
			t.Errorf("%s: taken for one object: %v", name, same)
		}
	}
}
