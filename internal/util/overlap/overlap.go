// Package overlap makes calls one after another, but begins the next beside one that is slow. So
// quick calls never run at the same time, and slow ones do not add up.
package overlap

import (
	"sync"
	"time"
)

// Calls is a list of calls with results of type T. One goroutine uses it.
type Calls[T any] struct {
	// Patience is how long a call runs before another begins beside it. Limit bounds the calls that
	// have begun, and whose results are not taken yet.
	Patience time.Duration
	Limit    int

	calls   []*call[T]
	begun   int
	running sync.WaitGroup
}

// call is one of them. result and err are set when done is closed.
type call[T any] struct {
	run    func() (T, error)
	done   chan struct{}
	result T
	err    error
}

// Add lists a call, and returns a function that waits for its result. These functions must be
// called in the order of Add.
func (o *Calls[T]) Add(run func() (T, error)) func() (T, error) {
	position := len(o.calls)
	o.calls = append(o.calls, &call[T]{run: run, done: make(chan struct{})})
	return func() (T, error) { return o.await(position) }
}

// await returns the result of the call at position. It begins further calls while it waits.
func (o *Calls[T]) await(position int) (T, error) {
	for o.begun <= position {
		o.beginNext()
	}
	c := o.calls[position]
	for {
		var slow <-chan time.Time
		if o.begun < min(len(o.calls), position+o.Limit) {
			slow = time.After(o.Patience)
		}
		select {
		case <-c.done:
			return c.result, c.err
		case <-slow:
			o.beginNext()
		}
	}
}

func (o *Calls[T]) beginNext() {
	c := o.calls[o.begun]
	o.begun++
	o.running.Go(func() {
		defer close(c.done)
		c.result, c.err = c.run()
	})
}

// Wait returns when no call runs any more.
func (o *Calls[T]) Wait() { o.running.Wait() }
