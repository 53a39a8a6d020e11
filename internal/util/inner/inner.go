// Package inner gives a public type a field that flotilla's other packages can set, and that
// users never see.
//
// A method that the manual shows can get no further argument. A value in the context would
// do, but a caller that passes another context would then change the outcome in
// silence. So the value goes into the method's receiver, where the compiler checks its type:
//
//	type conditions = inner.Field[ops.AdminConditions] // the alias keeps the field unexported
//
//	type Admin struct {
//		s *Steward
//		conditions
//	}
//
// The methods of Admin read inner.Of(&a.conditions), and another package calls inner.With.
package inner

// Field holds a T. It has no exported field or method, so embedding it exports nothing.
type Field[T any] struct{ value T }

func (f *Field[T]) pointer() *T { return &f.value }

// Holder is a pointer to a struct that embeds a Field[T].
type Holder[T any] interface{ pointer() *T }

// Pointer is the Holder that points to an S.
type Pointer[S, T any] interface {
	*S
	Holder[T]
}

// Of returns the address of the value in h.
func Of[T any](h Holder[T]) *T { return h.pointer() }

// With returns a shallow copy of *p, to whose value change was applied.
func With[S, T any, P Pointer[S, T]](p P, change func(*T)) P {
	copied := *p
	change(P(&copied).pointer())
	return &copied
}
