// Package guard keeps a bug that one group meets from ending the node.
//
// [Call] and [Run] call code of the embedding program, and turn a panic or a runtime.Goexit in it
// into an error.
//
// A node's [Guard] does that for panics in flotilla's own work for keyspaces, and reports them in
// log, status and metrics. The rules:
//
//   - Each goroutine and timer that works for a keyspace begins with [Guard.Recover] or [Guard.Do],
//     or hands the result of [Catch] to one that does.
//   - A loop over all keyspaces guards each of them alone, so that the others get their turn.
//   - Locks, memory, slots and waiters are released by deferred calls.
//   - State that the work may have left half changed is not used again: a replica goes out of
//     service, and a watch feed is replaced.
package guard

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"

	"flotilla/raft/wire"
)

// Abort says that a function did not return.
type Abort struct {
	// How is "panicked: " and the value, or "called runtime.Goexit".
	How   string
	Stack []byte
	// value is the value of the panic, if that is an error. An Abort does not wrap it, because a
	// panic must not pass for an error that asks for a retry or a repair. See WithPanicValue.
	value error
}

// Error returns how and where the function ended.
func (a *Abort) Error() string { return fmt.Sprintf("%s\n%s", a.How, a.Stack) }

// Aborted reports whether err's chain holds an *Abort.
func Aborted(err error) bool {
	_, ok := errors.AsType[*Abort](err)
	return ok
}

// WithPanicValue returns err with the same text. If err reports a panic whose value is an error,
// errors.Is and errors.As find that value in the result too.
func WithPanicValue(err error) error {
	abort, ok := errors.AsType[*Abort](err)
	if !ok || abort.value == nil {
		return err
	}
	return &withValue{error: err, value: abort.value}
}

type withValue struct {
	error
	value error
}

func (w *withValue) Unwrap() []error { return []error{w.error, w.value} }

// Call runs f, waits for it, and returns its error. If f panics or calls runtime.Goexit, Call
// returns an *Abort. So it does if a method of f's error panics (tryMethods). Nothing can stop a
// Goexit, so f runs in a goroutine of its own.
func Call(f func() error) error {
	var c struct {
		ended sync.WaitGroup
		err   error
	}
	c.ended.Go(func() {
		Run(f, &c.err)
	})
	c.ended.Wait()
	return c.err
}

// Run is like Call, but runs f in the caller's goroutine, so a Goexit ends that goroutine. The
// result is stored in err, where the caller's deferred functions can still read it.
func Run(f func() error, err *error) {
	returned := false
	defer func() {
		if returned {
			return
		}
		abort := &Abort{How: "called runtime.Goexit", Stack: debug.Stack()}
		*err = abort
		if r := recover(); r != nil {
			abort.How = fmt.Sprint("panicked: ", r)
			abort.value = usableError(r)
		}
	}()
	*err = f()
	if *err != nil {
		tryMethods(*err)
	}
	returned = true
}

// usableError returns value if it is an error whose methods do not panic, and otherwise nil.
func usableError(value any) error {
	err, ok := value.(error)
	if !ok {
		return nil
	}
	defer func() { _ = recover() }()
	tryMethods(err)
	return err
}

// errUnmatched is in no error's chain, so a search for it visits the whole chain.
var errUnmatched = errors.New("unmatched")

// targets are what tryMethods searches for. An Is method may panic only for some targets, so those
// that the engine asks about at each command or query are here too.
//
// Gap: an Is method that panics only for another target passes this trial. Its panic then comes
// outside Run, and may end the process.
var targets = []error{errUnmatched, wire.ErrNoSpace, context.Canceled, context.DeadlineExceeded}

// tryMethods calls the methods of err that those who get it will call: Error, and Is, As and Unwrap
// along its chain. They are the program's code too, and panic if, for example, a nil pointer was
// returned or wrapped as an error. That must happen while Run can still catch it.
func tryMethods(err error) {
	_ = err.Error()
	for _, target := range targets {
		_ = errors.Is(err, target)
	}
	// An error with a code is passed on without what wraps it.
	coded, found := errors.AsType[*wire.Error](err)
	if found {
		_ = coded.Error()
	}
}
