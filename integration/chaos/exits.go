package main

import (
	"fmt"
	"slices"
	"sync"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
)

// The exit codes of flotilla that matter here; see docs/reference/interfaces.md.
const (
	exitPrecondition = 4
	exitUnhealthy    = 5
	exitAuth         = 6
	exitUnknown      = 7
	exitCorrupt      = 9
	exitRemoved      = 10
)

// remedy is the step that the docs give an operator whose node has ended.
type remedy int

const (
	restart     remedy = iota + 1
	wipeAndJoin        // docs/reference/recovery.md, for a damaged catalog
	stayDown
)

// expectedExit says that a fault may make a node end with a code.
type expectedExit struct {
	node   *cluster.Node
	code   int
	fault  *activeFault
	remedy remedy
}

// exits knows which ends of nodes the faults of this step explain. Any other end fails the run.
type exits struct {
	mu       sync.Mutex
	expected []expectedExit
	// by the nodes that have ended, and wait for their remedy
	due     map[*cluster.Node]expectedExit
	damaged []*cluster.Node // these may give up their directories
}

func (e *exits) recordDamage(n *cluster.Node) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.damaged = append(e.damaged, n)
}

func (e *exits) isDamaged(n *cluster.Node) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Contains(e.damaged, n)
}

func (e *exits) expect(n *cluster.Node, x *activeFault, then remedy, code int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expected = append(e.expected, expectedExit{n, code, x, then})
}

// forget drops the expected exits, once the cluster has healed.
func (e *exits) forget() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expected, e.due, e.damaged = nil, nil, nil
}

// match finds the expected exit that matches, and makes its remedy due.
func (e *exits) match(n *cluster.Node, code int) (expectedExit, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.expected, func(x expectedExit) bool {
		return x.node == n && x.code == code
	})
	if i < 0 {
		return expectedExit{}, false
	}
	if e.due == nil {
		e.due = map[*cluster.Node]expectedExit{}
	}
	e.due[n] = e.expected[i]
	return e.due[n], true
}

// isDue reports whether n has ended of a fault that is over, and waits for an operator.
func (e *exits) isDue(n *cluster.Node) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	x, ok := e.due[n]
	return ok && x.remedy != stayDown && x.fault.ended.Load()
}

// takeRemedy returns the remedy that is due for n, or 0.
func (e *exits) takeRemedy(n *cluster.Node) remedy {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer delete(e.due, n)
	return e.due[n].remedy
}

// exited judges a node that has ended by itself.
func (r *run) exited(n *cluster.Node, exit testbed.Exit) {
	x, ok := r.exits.match(n, exit.Code)
	if !ok {
		r.board.Reject(judgeExits, "%v ended with code %d: %s", n, exit.Code, exit.LastLines)
		r.fail() // at once, so that nobody starts the node again
		return
	}
	r.board.Count(judgeExits, 1)
	r.logf("%v ended with code %d, which %s explains", n, exit.Code, x.fault.Name())
}

// restartIfDown starts a node that is down, after the step that its end calls for. Faults of one
// step may call it at once.
func (r *run) restartIfDown(n *cluster.Node) error {
	r.restartMu.Lock()
	defer r.restartMu.Unlock()
	if n.Running() {
		return nil
	}
	if len(r.board.Violations()) > 0 {
		return fmt.Errorf("%v is down", n)
	}
	if r.exits.takeRemedy(n) == wipeAndJoin {
		r.printf("node %d has a damaged catalog, so it gets an empty directory and joins", n.ID)
		if err := r.wipe(n); err != nil {
			return err
		}
	}
	return n.Start()
}

// restartDue starts the nodes that a failed disk has ended, once it works again, and those that
// have passed their crash point just as it was taken away. A request within a step may need them,
// at either site.
func (r *run) restartDue() error {
	for _, n := range r.allNodes() {
		if r.exits.isDue(n) {
			if err := r.restartIfDown(n); err != nil {
				return err
			}
		}
	}
	return nil
}
