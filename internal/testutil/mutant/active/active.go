// Package active switches on one of the deliberate bugs (faults) that mutation testing plants in
// copies of flotilla's source. The patched files import it under the name mutant.
//
// The tables that list the faults are in the parent package. If the patched files imported that
// one, a change to any fault would recompile them all. This way it recompiles only the code that
// the fault patches.
package active

import (
	"os"
	"sync/atomic"
)

// Variable is the environment variable that names the active fault of a process, "" for none.
const Variable = "FLOTILLA_MUTANT"

var (
	current = os.Getenv(Variable)
	reached atomic.Bool
)

// Is reports whether the fault with this name is active.
func Is(name string) bool {
	if name != current {
		return false
	}
	if !reached.Load() {
		reached.Store(true)
	}
	return true
}

// Reached returns the name of the active fault, and whether the program has come to its place. A
// search that is meant to pass with a fault shows nothing if it has not.
func Reached() (name string, isReached bool) { return current, reached.Load() }

// If returns the value faulty if fault is true, and otherwise the value clean. It lets a patch
// choose between the two inside an expression.
func If[T any](fault bool, faulty, clean T) T {
	if fault {
		return faulty
	}
	return clean
}

// Fixed returns a function that only returns v. A patch uses it to replace a real function, such as
// the Sync of a file, by one that does nothing.
func Fixed[T any](v T) func() T { return func() T { return v } }
