package multiraft

import "sync"

// A read of a machine's file can hang in a concurrent query, or in a call that the engine knows
// nothing of, such as that of a watch. The duration of the whole call proves nothing, because its
// caller chose how much to read. So the machine marks each single read, and the engine watches
// those reads as it watches its own calls.

// FileMachine is a state machine that reads a file of its own.
type FileMachine interface {
	StateMachine
	// Attach is called when the replica starts, once the log was found to continue the machine's
	// state. It must not block. From then on the machine calls beginRead before each system call
	// that opens or reads its file, and end after it. Any goroutine may do so. While one such read
	// has taken more than two election timeouts, the replica is Stuck.
	Attach(beginRead func() (end func()))
}

// methodRead stands for such a read among the names of methods.
const methodRead = "a read of its file"

// fileRead is a read in progress. They are pooled, because a scan makes thousands.
type fileRead struct {
	machineCall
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
