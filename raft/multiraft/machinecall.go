package multiraft

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// machineCall is a call that has not returned yet, into the code of the program that embeds the
// engine: a state machine, or a command validator (GroupConfig.Vet). Such code may panic, call
// runtime.Goexit or block for ever, and none of that may harm the other groups.
//
// So every call is guarded, and is listed in a callWatch while it runs. At each tick, the engine's
// ticker goroutine ages the listed calls. A call that has shown no progress for stuckElections
// election timeouts is "stuck". The ticker reports it, and keeps the requests that wait behind it
// from using up the capacity of the node.
//
// Two kinds of goroutine make most of these calls. A group's "applier" applies its committed
// commands, and a "saver" writes snapshots.
type machineCall struct {
	group  wire.GroupID
	method string
	// reader is set only for methodRead, which stands for one read of a machine's file. It is the
	// replica whose machine reads.
	reader *group
	// progress is the call's own progress counter. It is set only for methodFlush.
	progress *atomic.Uint64
	position int          // its index in its callList, whose lock guards it
	age      atomic.Int64 // ticks since the call last made progress
	seen     uint64       // the value of the progress counter at the last tick; owned by the ticker
	inEngine atomic.Bool  // set while the machine has called back into the engine; see pause
	// holdsSaver is set by a call of methodCloseFrozen that a saver waits for.
	holdsSaver atomic.Bool
}

// pause stops the ageing of the call until resume. It is used while the machine calls back into the
// engine to read or write a snapshot. The time spent in the snapshot store must not make the
// machine count as stuck.
func (c *machineCall) pause() { c.inEngine.Store(true) }

// resume ends a pause, and resets the call's age to zero.
func (c *machineCall) resume() {
	c.age.Store(0)
	c.inEngine.Store(false)
}

// Progressor is a state machine that can show that a long call is still making progress. For other
// machines, a call that takes longer than two election timeouts counts as stuck.
type Progressor interface {
	StateMachine
	// Progress returns a counter that the machine raises whenever it has done a part of its work,
	// and never while it only waits. Concurrent queries must not raise it, or they would hide an
	// Apply that hangs. Progress is called once.
	Progress() *atomic.Uint64
}

// askForProgress calls Progress if cfg's machine is a Progressor, and stores the counter in
// cfg.progress. If Progress panics, it sets cfg.Fault instead.
//
// Progress is the embedder's code and may block, which in a worker would hold up other groups. So
// askForProgress runs in the goroutine that creates or restarts the group, before newGroup.
func (e *Engine) askForProgress(cfg *GroupConfig) {
	cfg.progress = nil // a restart may bring the configuration of an earlier start
	m, ok := cfg.Machine.(Progressor)
	if !ok || cfg.Fault != nil {
		return
	}
	err := e.callIsolated(cfg.ID, "Progress", func(*machineCall) error {
		cfg.progress = m.Progress()
		return nil
	})
	if err != nil {
		cfg.Fault = fmt.Errorf("the state machine's Progress: %w", err)
	}
}

// progressCount returns the value of the progress counter of g's machine. It returns 0 if g is nil
// or the machine is not a Progressor.
func (g *group) progressCount() uint64 {
	if g == nil || g.progress == nil {
		return 0
	}
	return g.progress.Load()
}

// These are the values of machineCall.method for the calls that run concurrently with a group's
// applier. The last two are made by a saver, or in its place (closeFrozenBeside).
const (
	methodValidate        = "Vet"
	methodQueryConcurrent = "QueryConcurrent"
	// methodFlush is the second part of a machine's FreezeBeside, in which it writes its state to
	// disk while the group applies further commands.
	methodFlush       = "the flush for a snapshot"
	methodWriteTo     = "Frozen.WriteTo"
	methodCloseFrozen = "Frozen.Close"
)

func calledBySaver(method string) bool {
	return method == methodWriteTo || method == methodCloseFrozen
}

// blocksApplier reports whether a hanging call of method would stop the group's applier,
// immediately or soon. The empty name stands for no call. A read of the machine's file counts,
// because the next command may need the same page. So does a flush, because changes pile up
// behind it.
func blocksApplier(method string) bool {
	return method != "" && method != methodValidate && method != methodQueryConcurrent && !calledBySaver(method)
}

// callWatch keeps track of the machine calls in progress, and of those that are stuck. The zero
// value is ready.
type callWatch struct {
	lists [callShards]callList                          // by group id
	stuck atomic.Pointer[map[wire.GroupID]MachineStuck] // immutable; replaced by the ticker
	// stuckBytes is the total size of the requests that wait in stuck groups.
	stuckBytes atomic.Int64
}

// callList holds the machine calls of some of the groups.
type callList struct {
	mu    sync.Mutex
	calls []*machineCall
}

// callInline runs f, which calls method of group id's machine, in this goroutine. Then it calls
// ended with f's error, or with a *guard.Abort if f has panicked or called runtime.Goexit. After a
// runtime.Goexit, callInline itself does not return.
//
// callInline overwrites c, and the caller may reuse it afterwards. Every call into a machine or a
// Vet goes through here, so that the ticker finds those that are stuck.
func (e *Engine) callInline(c *machineCall, id wire.GroupID, method string, f func() error, ended func(error)) {
	*c = machineCall{group: id, method: method}
	list := &e.calls.lists[id%callShards]
	list.add(c)
	var err error
	defer func() {
		list.remove(c)
		ended(err)
	}()
	guard.Run(f, &err)
}

// callIsolated is like callInline, for a goroutine that must survive a runtime.Goexit in f. It runs
// f in another goroutine and waits for it. It calls f directly if Config.NoGoexit is set. It also
// does so if a Stepper drives the engine (e.stepped), because such an engine must start no
// goroutines.
func (e *Engine) callIsolated(id wire.GroupID, method string, f func(*machineCall) error) error {
	// One struct, so that the three variables cost one allocation.
	var c struct {
		machineCall
		ended sync.WaitGroup
		err   error
	}
	c.ended.Add(1)
	call := func() {
		e.callInline(&c.machineCall, id, method, func() error { return f(&c.machineCall) }, func(err error) {
			c.err = err
			c.ended.Done()
		})
	}
	if e.stepped || e.cfg.NoGoexit {
		call()
	} else {
		go call()
	}
	c.ended.Wait()
	return c.err
}

func (l *callList) add(c *machineCall) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c.position = len(l.calls)
	l.calls = append(l.calls, c)
}

func (l *callList) remove(c *machineCall) {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Move the last call into c's place.
	n := len(l.calls) - 1
	last := l.calls[n]
	l.calls[c.position], last.position = last, c.position
	l.calls[n] = nil
	l.calls = l.calls[:n]
}

// continueAsFlush turns c into a call of methodFlush. The flush gets its own progress counter,
// because commands raise the machine's counter even while the flush hangs.
func (w *callWatch) continueAsFlush(c *machineCall, progress *atomic.Uint64) {
	l := &w.lists[c.group%callShards]
	l.mu.Lock()
	defer l.mu.Unlock()
	c.method, c.progress = methodFlush, progress
}

// progressCount returns the value of the counter that shows c's progress, or 0 if there is none. g
// is c's group. A flush has a counter of its own. The machine's counter applies to the applier's
// own calls, and so neither to concurrent calls nor to a single read of the file.
func (c *machineCall) progressCount(g *group) uint64 {
	switch {
	case c.method == methodFlush:
		return c.progress.Load()
	case blocksApplier(c.method) && c.method != methodRead:
		return g.progressCount()
	}
	return 0
}

// each visits every call in progress, with its list locked.
func (w *callWatch) each(visit func(*machineCall)) {
	for i := range w.lists {
		l := &w.lists[i]
		l.mu.Lock()
		for _, c := range l.calls {
			visit(c)
		}
		l.mu.Unlock()
	}
}

// stuckNow returns the stuck machines as of the last tick.
func (w *callWatch) stuckNow() map[wire.GroupID]MachineStuck {
	if stuck := w.stuck.Load(); stuck != nil {
		return *stuck
	}
	return nil
}

// tick ages the calls. It returns one stuck call for each group that has any: the call that blocks
// the applier, or else the oldest. It also returns how many savers of data groups are in a
// machine's code.
//
// A concurrent query never counts as stuck. It holds up only its caller, and may rightly take long
// if the caller has asked for much. If the machine keeps its state in a file (a FileMachine), each
// read of that file is watched instead, as a call of methodRead.
func (w *callWatch) tick(e *Engine) (stuck map[wire.GroupID]MachineStuck, savers int) {
	stuck = map[wire.GroupID]MachineStuck{}
	w.each(func(c *machineCall) {
		if c.inEngine.Load() || c.method == methodQueryConcurrent {
			return
		}
		g := e.lookup(c.group)
		if c.method == methodRead && c.reader != g { // the group's replica has since been replaced
			return
		}
		occupiesSaver := c.method == methodWriteTo || c.holdsSaver.Load()
		if c.group != wire.MetadataGroup && occupiesSaver {
			savers++
		}

		age := time.Duration(c.countTick(g)) * e.cfg.Heartbeat
		if age <= stuckElections*e.cfg.ElectionTimeout {
			return
		}
		// This call is stuck. other is the stuck call that was found earlier for the group, or the
		// zero value. If other blocks the applier, it stays. Otherwise this call replaces it if
		// this call blocks the applier or is older.
		other := stuck[c.group]
		outranksOther := !blocksApplier(other.Method) && (blocksApplier(c.method) || age > other.For)
		if outranksOther {
			stuck[c.group] = MachineStuck{Group: c.group, Method: c.method, For: age}
		}
	})
	return stuck, savers
}

// countTick ages c by one tick, and returns for how many ticks it has shown no progress. g is c's
// group.
func (c *machineCall) countTick(g *group) (age int64) {
	if done := c.progressCount(g); done != c.seen {
		c.seen = done
		c.age.Store(0)
	}
	return c.age.Add(1)
}

// watchMachines reports the machines that are stuck and keeps them from delaying others. The ticker
// calls it.
func (e *Engine) watchMachines() {
	before := e.calls.stuckNow()
	stuck, savers := e.calls.tick(e)
	e.calls.stuck.Store(&stuck)
	var waiting int64
	for id, event := range stuck {
		// The machine has just become stuck. Wake its group, so that the worker sees the new
		// condition.
		if _, reported := before[id]; !reported {
			e.emit(event)
			e.wakeGroup(id)
		}
		if g := e.lookup(id); g != nil {
			waiting += g.bytes.Load()
		}
	}

	e.calls.stuckBytes.Store(waiting)
	for id := range before {
		if _, still := stuck[id]; !still {
			e.emit(MachineGoesOn{Group: id})
			e.wakeGroup(id)
		}
	}
	// Start another saver if all present ones are held up in machines.
	e.addSaverIfBlocked(savers)
}

// nodeCapacity returns how many bytes of requests may wait in the node. The bytes that wait for
// stuck machines are added to Config.NodeBytes, or a few such groups would leave no capacity for
// the others. Config.GroupBytes still bounds each of those groups.
func (e *Engine) nodeCapacity() int64 { return int64(e.cfg.NodeBytes) + e.calls.stuckBytes.Load() }

// isBackedUp reports whether requests pile up behind a stuck machine. Forwarded requests for g are
// then refused, because all groups share the transport's capacity for them.
func (g *group) isBackedUp() bool {
	call, stuck := g.e.calls.stuckNow()[g.id]
	return stuck && !calledBySaver(call.Method) && g.bytes.Load() > maxStuckBytes
}

// requestAborted returns the error for a request whose query or Vet panicked or called
// runtime.Goexit. A query or a Vet changes no state, so the replica stays in service. The event is
// emitted at most once per election timeout and group, because a client could otherwise flood the
// log with it.
func (g *group) requestAborted(code wire.Code, method string, abort *guard.Abort) *wire.Error {
	now, last := uint32(g.e.ticks.Load())+1, g.lastPanicTick.Load()
	due := last == 0 || now-last >= uint32(g.e.cfg.electionTicks())
	if due && g.lastPanicTick.CompareAndSwap(last, now) {
		g.e.emit(RequestPanicked{Group: g.id, Method: method, Err: abort})
	}
	return g.errorf(code, "the state machine's %s %s", method, abort.How)
}
