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

// remedy is what the docs tell an operator to do when a node has exited.
type remedy int

const (
	restart     remedy = iota + 1
	wipeAndJoin        // For a damaged catalog; see docs/reference/recovery.md.
	stayDown
)

// expectedExit says that a fault may make a node exit with a code, and what the remedy is then.
type expectedExit struct {
	node   *cluster.Node
	code   int
	fault  *activeFault
	remedy remedy
}

// exits tracks which exits of nodes the faults of the current step can explain. Any other exit
// fails the run.
//
// A fault that may make a node exit announces that with expect. When a node exits, match looks for
// such an announcement, and puts the node into awaitingRemedy. restartIfDown later applies the
// remedy and starts the node.
type exits struct {
	mu sync.Mutex
	// expected lists the exits that the faults of this step allow.
	expected []expectedExit
	// awaitingRemedy has the nodes that have exited as expected, each with its exit.
	awaitingRemedy map[*cluster.Node]expectedExit
	// damaged lists the nodes whose files a fault has damaged. They may report a loss of data.
	damaged []*cluster.Node
}

// recordDamage notes that a fault has damaged n's files, so n may report a loss of data.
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

// expect allows n to exit with code during this step, because of fault. then is the remedy for
// that exit.
func (e *exits) expect(n *cluster.Node, fault *activeFault, then remedy, code int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expected = append(e.expected, expectedExit{node: n, code: code, fault: fault, remedy: then})
}

// forget drops the expected exits, once the cluster has healed.
func (e *exits) forget() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expected, e.awaitingRemedy, e.damaged = nil, nil, nil
}

// match looks up an exit of n among the expected ones. If it is there, n now awaits its remedy.
func (e *exits) match(n *cluster.Node, code int) (expectedExit, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.IndexFunc(e.expected, func(x expectedExit) bool {
		return x.node == n && x.code == code
	})
	if i < 0 {
		return expectedExit{}, false
	}
	if e.awaitingRemedy == nil {
		e.awaitingRemedy = map[*cluster.Node]expectedExit{}
	}
	e.awaitingRemedy[n] = e.expected[i]
	return e.awaitingRemedy[n], true
}

// isDue reports whether n has exited because of a fault that is over, and waits for its remedy.
func (e *exits) isDue(n *cluster.Node) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	exit, ok := e.awaitingRemedy[n]
	return ok && exit.remedy != stayDown && exit.fault.ended.Load()
}

// takeRemedy removes n from e.awaitingRemedy and returns its remedy, or 0 if it awaits none.
func (e *exits) takeRemedy(n *cluster.Node) remedy {
	e.mu.Lock()
	defer e.mu.Unlock()
	defer delete(e.awaitingRemedy, n)
	return e.awaitingRemedy[n].remedy
}

// exited is called when a node has exited although the test did not stop it. It fails the run
// unless a fault explains the exit. r.board collects the results of all checks.
func (r *run) exited(n *cluster.Node, exit testbed.Exit) {
	expected, ok := r.exits.match(n, exit.Code)
	if !ok {
		r.board.Reject(judgeExits, "%v ended with code %d: %s", n, exit.Code, exit.LastLines)
		r.fail() // Fail immediately, so that nothing starts the node again.
		return
	}
	r.board.Count(judgeExits, 1)
	r.logf("%v ended with code %d, which %s explains", n, exit.Code, expected.fault.Name())
}

// restartIfDown starts n if it is down, after applying the remedy that its exit calls for. The
// faults of one step may call it concurrently.
func (r *run) restartIfDown(n *cluster.Node) error {
	r.restartMu.Lock()
	defer r.restartMu.Unlock()
	if n.Running() {
		return nil
	}
	// Once a check has failed, the node stays down, so that its files stay as they are.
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

// restartDue starts the nodes that have exited because of a fault that is now over (isDue), in both
// clusters if the run has two. A request within a step may need these nodes. They are nodes whose
// failed disk works again, and nodes that reached a crash point just as it was being removed.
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
