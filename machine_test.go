package flotilla_test

import (
	"reflect"
	"testing"

	"flotilla"
	"flotilla/internal/host/machines"
)

// The host looks for its own declarations of these interfaces. If one differed from the documented
// one, the host would silently ignore a method that a machine implements.
func TestTheHostLooksForTheDocumentedInterfaces(t *testing.T) {
	for documented, used := range map[reflect.Type]reflect.Type{
		reflect.TypeFor[flotilla.Snapshotter]():       reflect.TypeFor[machines.Snapshotter](),
		reflect.TypeFor[flotilla.Durable]():           reflect.TypeFor[machines.Durable](),
		reflect.TypeFor[flotilla.Sized]():             reflect.TypeFor[machines.Sized](),
		reflect.TypeFor[flotilla.StateReporter]():     reflect.TypeFor[machines.StateReporter](),
		reflect.TypeFor[flotilla.ConcurrentQuerier](): reflect.TypeFor[machines.ConcurrentQuerier](),
		reflect.TypeFor[flotilla.ContextQuerier]():    reflect.TypeFor[machines.ContextQuerier](),
		reflect.TypeFor[flotilla.Comparable]():        reflect.TypeFor[machines.Comparable](),
		reflect.TypeFor[flotilla.Shared]():            reflect.TypeFor[machines.Shared](),
	} {
		if !documented.Implements(used) || !used.Implements(documented) {
			t.Errorf("%v and %v have different methods", documented, used)
		}
	}
}
