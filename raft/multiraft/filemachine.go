package multiraft

import "sync"

// The engine reports a state machine as stuck if a call into it hangs. That does not reveal every
// hanging read of the machine's file. Such a read may be part of a concurrent query, which may
// rightly take long if its caller has asked for much. Or it may be part of a call that bypasses the
// engine, as when a watch reads events. So the machine marks the beginning and the end of each
// single read, and the engine times those reads as it times its own calls.

// FileMachine is a state machine that reads a file of its own.
type FileMachine interface {
	StateMachine
	// Attach is called when the replica starts, once the log was found to continue the machine's
	// state. It must not block. From then on the machine calls beginRead before each system call
	// that opens or reads its file, and end after it. Any goroutine may do so. While one such read
	// has taken more than two election timeouts, the replica is Stuck.
	Attach(beginRead func() (end func()))
}

// methodRead is the value of machineCall.method for one read of a FileMachine's file. Reports of a
// stuck machine show it in place of a method's name.
const methodRead = "a read of its file"

// fileRead is a read in progress. fileReads keeps them for reuse, because a scan of many keys makes
// thousands of reads.
type fileRead struct {
	machineCall
	// end is the method value of finish. It is made only once, so that a read allocates nothing.
	end func()
}

var fileReads sync.Pool

// beginRead registers a read of the machine's file with the engine's callWatch, until end is
// called. It is the function that FileMachine.Attach gets.
func (g *group) beginRead() (end func()) {
	r, _ := fileReads.Get().(*fileRead)
	if r == nil {
		r = new(fileRead)
		r.end = r.finish
	}
	r.machineCall = machineCall{group: g.id, method: methodRead, reader: g}
	g.e.calls.lists[g.id%callShards].add(&r.machineCall)
	return r.end
}

func (r *fileRead) finish() {
	r.reader.e.calls.lists[r.group%callShards].remove(&r.machineCall)
	r.reader = nil
	fileReads.Put(r)
}
