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

// optionalMethod is an interface that a machine may implement, as warnOfMethods checks it.
type optionalMethod struct {
	// names are the methods that show that the machine is meant to implement the interface.
	names []string
	// iface is the interface's name as a program writes it.
	iface       string
	implemented func(StateMachine) bool
	// effect says what happens without the interface.
	effect string
}

func implements[T any](m StateMachine) bool {
	_, is := m.(T)
	return is
}

// optionalMethods has a row for each interface that the node looks for in a program's machine.
var optionalMethods = []optionalMethod{
	{[]string{"Freeze", "Restore"}, "flotilla.Snapshotter", implements[Snapshotter], "its log is never truncated"},
	{[]string{"Applied"}, "flotilla.Durable", implements[Durable], "each start applies commands to it again"},
	{[]string{"StateSize"}, "flotilla.Sized", implements[Sized], "each snapshot copies its state"},
	{[]string{"HasState"}, "flotilla.StateReporter", implements[StateReporter], "data without an index is not refused"},
	{[]string{"Close"}, "io.Closer", implements[io.Closer], "its state is not erased when its replica leaves"},
	{[]string{"QueryConcurrent"}, "flotilla.ConcurrentQuerier", implements[ConcurrentQuerier], "queries delay writes"},
	{[]string{"QueryContext"}, "flotilla.ContextQuerier", implements[ContextQuerier], "queries outlast their callers"},
	{[]string{"FreezeToCompare"}, "flotilla.Comparable", implements[Comparable], "its replicas are not compared"},
	{[]string{"Progress"}, "flotilla.Progressor", implements[multiraft.Progressor], "a long call counts as stuck"},
	{[]string{"SharedByGroups"}, "flotilla.Shared", implements[Shared], "sharing it is reported as a mistake"},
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

	for _, optional := range optionalMethods {
		found := slices.DeleteFunc(slices.Clone(optional.names), func(name string) bool {
			_, has := t.MethodByName(name)
			return !has
		})
		if len(found) == 0 || optional.implemented(m) {
			continue
		}
		message := fmt.Sprintf("a state machine has the method %s but does not implement %s: %s",
			strings.Join(found, " and "), optional.iface, optional.effect)
		next := fmt.Sprintf("if it is meant to, assert `var _ %s = machine`, and the compiler says what differs",
			optional.iface)
		r.env.Logger.Warn(message, "group", id, "type", fmt.Sprintf("%T", m), "next", next)
	}
}
