package multiraft

import (
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/guard"
	"flotilla/raft/wire"
)

// foreignCall is a call into the embedder's code that has not returned yet.
type foreignCall struct {
	group  wire.GroupID
	method string
	slot   int          // in callWatch.mu.calls, guarded by that lock
	age    atomic.Int64 // ticks since the call last made progress
	inside atomic.Bool  // it has called back into the engine, to read or write a snapshot
}

// pause stops the call's clock until resume, because time spent in the snapshot store is not the machine's.
func (c *foreignCall) pause() { c.inside.Store(true) }

// resume starts the call's clock from zero.
func (c *foreignCall) resume() {
	c.age.Store(0)
	c.inside.Store(false)
}

// Names of the methods that savers call.
const (
	methodWriteTo     = "Frozen.WriteTo"
	methodCloseFrozen = "Frozen.Close"
)

func bySaver(method string) bool { return method == methodWriteTo || method == methodCloseFrozen }

// callWatch knows the foreign calls under way. The zero value is ready.
type callWatch struct {
	mu struct {
		sync.Mutex
		calls []*foreignCall
	}
	stuck      atomic.Pointer[map[wire.GroupID]MachineStuck] // immutable; replaced by the ticker
	stuckBytes atomic.Int64                                  // waiting in the groups of stuck
}

// foreign runs f, which calls method of group id's machine. It returns f's error, or a *guard.Abort.
// Every call into the embedder's code goes through here.
func (e *Engine) foreign(id wire.GroupID, method string, f func(*foreignCall) error) error {
	c := &foreignCall{group: id, method: method}
	if e.stepped {
		return guard.Inline(func() error { return f(c) })
	}
	e.calls.add(c)
	defer e.calls.remove(c)
	if e.cfg.NoGoexit {
		return guard.Inline(func() error { return f(c) })
	}
	return guard.Call(func() error { return f(c) })
}

func (w *callWatch) add(c *foreignCall) {
	w.mu.Lock()
	defer w.mu.Unlock()
	c.slot = len(w.mu.calls)
	w.mu.calls = append(w.mu.calls, c)
}

func (w *callWatch) remove(c *foreignCall) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := len(w.mu.calls) - 1
	last := w.mu.calls[n]
	w.mu.calls[c.slot], last.slot = last, c.slot
	w.mu.calls = w.mu.calls[:n]
}

// stuckNow returns the stuck machines as of the last tick.
func (w *callWatch) stuckNow() map[wire.GroupID]MachineStuck {
	if stuck := w.stuck.Load(); stuck != nil {
		return *stuck
	}
	return nil
}

// tick ages the calls. It returns the oldest stuck call of each group, and how many savers of data groups are in a machine's code.
func (w *callWatch) tick(cfg *Config) (stuck map[wire.GroupID]MachineStuck, savers int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	stuck = map[wire.GroupID]MachineStuck{}
	for _, c := range w.mu.calls {
		if c.inside.Load() {
			continue
		}
		if c.group != wire.MetadataGroup && bySaver(c.method) {
			savers++
		}
		age := time.Duration(c.age.Add(1)) * cfg.Heartbeat
		if age > max(stuckElections*cfg.ElectionTimeout, stuck[c.group].For) {
			stuck[c.group] = MachineStuck{Group: c.group, Method: c.method, For: age}
		}
	}
	return stuck, savers
}

// watchMachines reports the machines that are stuck and keeps them from delaying others. The ticker calls it.
func (e *Engine) watchMachines() {
	before := e.calls.stuckNow()
	stuck, savers := e.calls.tick(&e.cfg)
	e.calls.stuck.Store(&stuck)
	var waiting int64
	for id, event := range stuck {
		if _, told := before[id]; !told {
			e.emit(event)
		}
		if g := e.lookup(id); g != nil {
			waiting += g.bytes.Load()
		}
	}
	e.calls.stuckBytes.Store(waiting)
	for id := range before {
		if _, still := stuck[id]; !still {
			e.emit(MachineGoesOn{Group: id})
		}
	}
	e.relieveSaver(savers)
}

// nodeRoom is how many bytes may wait in the node. Bytes that wait for stuck machines do not count, or a few
// such groups would leave no room for the others. GroupBytes still bounds each of them.
func (e *Engine) nodeRoom() int64 { return int64(e.cfg.NodeBytes) + e.calls.stuckBytes.Load() }

// clogged reports whether requests pile up behind a stuck machine. Peers get no more of them in, because
// all groups share the room for forwarded requests.
func (g *group) clogged() bool {
	call, stuck := g.e.calls.stuckNow()[g.id]
	return stuck && !bySaver(call.Method) && g.bytes.Load() > cloggedBytes
}

// requestAborted returns the error for a request on which method, which changes nothing, did not return.
// The event is emitted once per election timeout and group, because callers decide how often this happens.
func (g *group) requestAborted(code wire.Code, method string, abort *guard.Abort) *wire.Error {
	now, next := g.e.ticks.Load(), g.nextAbort.Load()
	if now >= next && g.nextAbort.CompareAndSwap(next, now+int64(g.e.cfg.electionTicks())) {
		g.e.emit(RequestPanicked{Group: g.id, Method: method, Err: abort})
	}
	return g.errorf(code, "the state machine's %s %s", method, abort.How)
}
