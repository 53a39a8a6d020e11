package flotilla

import (
	"sync"
	"time"
)

// slowConstructor is how long Open waits for a constructor before it calls the next one beside it.
// Quick constructors so run one after another, and a program whose groups never change can record
// its machines in a map without a lock.
const slowConstructor = 50 * time.Millisecond

// defaultMachineWorkers is the engine's default for Config.MachineWorkers.
const defaultMachineWorkers = 256

// constructor makes the machine of one group.
type constructor func() (StateMachine, error)

// overlappedCalls runs the constructors of a node's stored groups in their order, and overlaps
// those that are slow. One goroutine uses it.
type overlappedCalls struct {
	calls []*constructorCall
	// begun counts the calls that have begun, and limit bounds those whose result is not taken yet.
	begun, limit int
	running      sync.WaitGroup
}

// constructorCall is one call of a constructor. machine and err are set when done is closed.
type constructorCall struct {
	construct constructor
	done      chan struct{}
	machine   StateMachine
	err       error
}

// add lists a call, and returns a constructor that waits for its result. These must be called in
// the order of add.
func (o *overlappedCalls) add(construct constructor) constructor {
	position := len(o.calls)
	o.calls = append(o.calls, &constructorCall{construct: construct, done: make(chan struct{})})
	return func() (StateMachine, error) { return o.await(position) }
}

// await returns the result of the call at position. It begins further calls while it waits.
func (o *overlappedCalls) await(position int) (StateMachine, error) {
	for o.begun <= position {
		o.beginNext()
	}
	call := o.calls[position]
	for {
		var slow <-chan time.Time
		if o.begun < min(len(o.calls), position+o.limit) {
			slow = time.After(slowConstructor)
		}
		select {
		case <-call.done:
			return call.machine, call.err
		case <-slow:
			o.beginNext()
		}
	}
}

func (o *overlappedCalls) beginNext() {
	call := o.calls[o.begun]
	o.begun++
	o.running.Go(func() {
		defer close(call.done)
		call.machine, call.err = call.construct()
	})
}

// wait returns when no constructor runs any more.
func (o *overlappedCalls) wait() { o.running.Wait() }
