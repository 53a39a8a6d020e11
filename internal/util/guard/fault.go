package guard

import (
	"cmp"
	"fmt"
	"runtime/debug"
	"sync"

	"flotilla/raft/wire"
)

// Fault is the error that a recovered panic is turned into. Its text may be sent to a keyspace's
// clients, so it leaves out the stack. A Fault does not wrap the panic's value, even if that is an
// error. Otherwise a caller of errors.Is could mistake a bug for damaged data or a full disk.
type Fault struct {
	Group wire.GroupID
	// Keyspace is the keyspace's name, and Work says what was being done, such as "reading a
	// snapshot". Both are empty until a Guard, which catches the panics in a keyspace's work,
	// reports the fault.
	Keyspace, Work string

	// abort has the panic's value as text, and the stack.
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

// faultOf turns the value of a recovered panic into a Fault. It must be called from the deferred
// function that has recovered, while the stack still shows where the panic began. A value that is a
// Fault already is returned unchanged: an inner guard has caught the first panic, and passed it on.
func faultOf(value any) *Fault {
	if f, ok := value.(*Fault); ok {
		return f
	}
	return &Fault{abort: &Abort{How: fmt.Sprint("panicked: ", value), Stack: debug.Stack()}}
}

// Catch calls f and returns its error, or a *Fault if f panics. It reports nothing itself. It is
// for a helper goroutine whose error is returned to a function that runs under a Guard. That Guard
// then reports the Fault.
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
