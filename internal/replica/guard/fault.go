package guard

import (
	"cmp"
	"fmt"
	"runtime/debug"
	"sync"

	"flotilla/raft/wire"
)

// Fault is the error of work that has panicked. It may reach a tenant, so its text has no stack. It
// does not wrap the panic's value, so nobody mistakes a bug for damage or for a full disk.
type Fault struct {
	Group wire.GroupID
	// Keyspace and Work are set when a Guard reports the fault.
	Keyspace, Work string

	abort *Abort
}

// Error names the keyspace, the work and the panic's value.
func (f *Fault) Error() string {
	text := fmt.Sprintf("%s %.200s", cmp.Or(f.Work, "the work"), f.abort.How)
	if f.Keyspace != "" {
		return "keyspace " + f.Keyspace + ": " + text
	}
	return text
}

// Unwrap returns the *Abort, which has the stack.
func (f *Fault) Unwrap() error { return f.abort }

// faultOf must be called while the goroutine panics. If the value is a Fault, an inner guard has
// passed its panic on.
func faultOf(value any) *Fault {
	if f, ok := value.(*Fault); ok {
		return f
	}
	return &Fault{abort: &Abort{How: fmt.Sprint("panicked: ", value), Stack: debug.Stack()}}
}

// Catch returns the error of f, or a *Fault if f panics. It is for a helper goroutine that hands
// its error to guarded work, whose Guard then reports it.
func Catch(f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = faultOf(r)
		}
	}()
	return f()
}

// Locked calls f with mu held, and unlocks it also after a panic.
func Locked(mu *sync.Mutex, f func()) {
	mu.Lock()
	defer mu.Unlock()
	f()
}
