package machines

import (
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// optionalInterface is an interface that a machine may implement, as warnOfMethods checks it.
type optionalInterface struct {
	// name is the interface's name as a program writes it.
	name        string
	implemented func(StateMachine) bool
	// found lists those methods of the machine which suggest that it is meant to implement the
	// interface.
	found []string
	// effect says what happens without the interface.
	effect string
}

func implements[T any](m StateMachine) bool {
	_, is := m.(T)
	return is
}

// optionalInterfaces returns the interfaces that the node looks for in a machine of type t.
//
// Each argument of MethodByName must be a constant. Otherwise the linker cannot tell which methods
// are looked up, and keeps every exported method of the whole program.
func optionalInterfaces(t reflect.Type) []optionalInterface {
	found := func(method reflect.Method, has bool) []string {
		if !has {
			return nil
		}
		return []string{method.Name}
	}
	return []optionalInterface{
		{
			"flotilla.Snapshotter", implements[Snapshotter],
			slices.Concat(found(t.MethodByName("Freeze")), found(t.MethodByName("Restore"))),
			"its log is never truncated",
		},
		{
			"flotilla.Durable", implements[Durable],
			found(t.MethodByName("Applied")), "each start applies commands to it again",
		},
		{
			"flotilla.Sized", implements[Sized],
			found(t.MethodByName("StateSize")), "each snapshot copies its state",
		},
		{
			"flotilla.StateReporter", implements[StateReporter],
			found(t.MethodByName("HasState")), "data without an index is not refused",
		},
		{
			"io.Closer", implements[io.Closer],
			found(t.MethodByName("Close")), "its state is not erased when its replica leaves",
		},
		{
			"flotilla.ConcurrentQuerier", implements[ConcurrentQuerier],
			found(t.MethodByName("QueryConcurrent")), "queries delay writes",
		},
		{
			"flotilla.ContextQuerier", implements[ContextQuerier],
			found(t.MethodByName("QueryContext")), "queries outlast their callers",
		},
		{
			"flotilla.Comparable", implements[Comparable],
			found(t.MethodByName("FreezeToCompare")), "its replicas are not compared",
		},
		{
			"flotilla.Progressor", implements[multiraft.Progressor],
			found(t.MethodByName("Progress")), "a long call counts as stuck",
		},
		{
			"flotilla.Shared", implements[Shared],
			found(t.MethodByName("SharedByGroups")), "sharing it is reported as a mistake",
		},
	}
}

// warnOfMethods logs, once for each type, that m has a method of an optional interface but does not
// implement that interface. The compiler cannot notice such a mistake, and the method would never
// be called. It is only a warning, because a method of such a name may have another purpose.
func (r *Registry) warnOfMethods(id wire.GroupID, m StateMachine) {
	t := reflect.TypeOf(m)
	if _, warned := r.types.LoadOrStore(t, nil); warned {
		return
	}
	// Look at the pointer type, to find also the methods with a pointer receiver, which a
	// value lacks.
	if t.Kind() != reflect.Pointer {
		t = reflect.PointerTo(t)
	}

	for _, optional := range optionalInterfaces(t) {
		if len(optional.found) == 0 || optional.implemented(m) {
			continue
		}
		message := fmt.Sprintf("a state machine has the method %s but does not implement %s: %s",
			strings.Join(optional.found, " and "), optional.name, optional.effect)
		next := fmt.Sprintf("if it is meant to, assert `var _ %s = machine`, and the compiler says what differs",
			optional.name)
		r.env.Logger.Warn(message, "group", id, "type", fmt.Sprintf("%T", m), "next", next)
	}
}
