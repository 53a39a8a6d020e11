// Package guard calls code of the embedding program and turns a panic or a runtime.Goexit in it into an error.
package guard

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
)

// Abort says that a function did not return.
type Abort struct {
	// How is "panicked: " and the value, or "called runtime.Goexit".
	How   string
	Stack []byte
}

// Error returns how and where the function ended.
func (a *Abort) Error() string { return fmt.Sprintf("%s\n%s", a.How, a.Stack) }

// Aborted reports whether err's chain holds an *Abort.
func Aborted(err error) bool {
	_, ok := errors.AsType[*Abort](err)
	return ok
}

// Call waits for f and returns its error, or an *Abort. Nothing can stop a Goexit, so f runs in a goroutine of its own.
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

// Run is Call in the caller's goroutine, which a Goexit ends. The result is stored in err, where deferred functions can still read it.
func Run(f func() error, err *error) {
	returned := false
	defer func() {
		if returned {
			return
		}
		how := "called runtime.Goexit"
		if r := recover(); r != nil {
			how = fmt.Sprint("panicked: ", r)
		}
		*err = &Abort{How: how, Stack: debug.Stack()}
	}()
	if *err = f(); *err != nil {
		_ = (*err).Error() // a nil pointer returned as an error panics here, where that is caught
	}
	returned = true
}
