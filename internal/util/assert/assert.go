// Package assert checks invariants. A broken invariant is a bug in flotilla and panics; a failure
// of the environment returns an error instead. Cheap checks are always on. Checks guarded by Costly
// need the build tag "invariants".
package assert

import "fmt"

// Violation is what a broken invariant panics with.
type Violation struct{ Text string }

// Error returns the invariant's text.
func (v *Violation) Error() string { return "invariant broken: " + v.Text }

// That panics with a *Violation when ok is false. Use it where building the text costs nothing;
// args are formatted only when the invariant is broken.
func That(ok bool, format string, args ...any) {
	if !ok {
		panic(&Violation{Text: fmt.Sprintf(format, args...)})
	}
}
