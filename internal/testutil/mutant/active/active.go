// Package active is the run-time switch of planted faults. Patched copies of the product import it
// under the name mutant. It is apart from the table so that a changed row recompiles only the code
// that the row patches.
package active

import "os"

// Variable is the environment variable that names the active fault of a process, "" for none.
const Variable = "FLOTILLA_MUTANT"

var current = os.Getenv(Variable)

// Is reports whether the fault with this name is active.
func Is(name string) bool { return name == current }

// If chooses between two values inside an expression.
func If[T any](fault bool, faulty, clean T) T {
	if fault {
		return faulty
	}
	return clean
}

// Fixed returns a function that only returns v.
func Fixed[T any](v T) func() T { return func() T { return v } }
