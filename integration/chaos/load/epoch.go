package load

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"time"

	"flotilla/integration/chaos/judge"
	"flotilla/integration/internal/testbed"
)

// This file checks that a node's epoch never decreases, even across a crash. A node reports the
// epoch in its status. Every node is polled, and each answer goes to that node's checker, a
// judge.Monotonic.
//
// epochInterval is the time between two polls of a node. It is short, because a node whose epoch
// has decreased in a crash shows that only until it has caught up.
const epochInterval = 250 * time.Millisecond

// epochs holds the checker of each node, by node id.
type epochs struct {
	mu       sync.Mutex
	checkers map[int]*judge.Monotonic
}

func (l *Load) epochChecker(node int) *judge.Monotonic {
	e := &l.epochs
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.checkers == nil {
		e.checkers = map[int]*judge.Monotonic{}
	}
	if e.checkers[node] == nil {
		e.checkers[node] = l.board.NewMonotonic(judge.Epoch, fmt.Sprintf("the epoch of node %d", node))
	}
	return e.checkers[node]
}

// NewDisk records that a node has lost its data, so that its epoch starts again from zero. Call it
// while the node is down. It suspends the node's checker and immediately ends the suspension, which
// resets the checker.
func (l *Load) NewDisk(node int) { l.DiskMayBeLost(node)() }

// DiskMayBeLost records that a node may empty its data directory at any moment until end is called.
// Its epoch is not checked meanwhile.
func (l *Load) DiskMayBeLost(node int) (end func()) { return l.epochChecker(node).Suspend() }

// startEpochs starts to poll every node at a fixed interval. Each poll has its own goroutine, so
// that a paused node does not delay the polls of the others.
func (l *Load) startEpochs(context.Context) error {
	web := l.cfg.HTTP
	if web == nil {
		// Avoid the default transport, which would use a proxy named in the environment.
		web = &http.Client{Transport: &http.Transport{IdleConnTimeout: refusalTimeout}}
	}

	l.tasks.Go(func() {
		for testbed.Sleep(l.running, epochInterval) {
			for _, n := range l.cfg.Nodes() {
				l.tasks.Go(func() {
					sample := Sample{Workload: Epochs, Group: "group 0", Node: n.ID}
					_, _ = l.request(sample, time.Second, func(ctx context.Context) error {
						return l.observeEpoch(ctx, web, n)
					})
				})
			}
		}
	})
	return nil
}

// observeEpoch reads n's epoch from its status, and passes it to n's checker.
func (l *Load) observeEpoch(ctx context.Context, web *http.Client, n Node) error {
	onResponse := l.epochChecker(n.ID).BeginRequest(n.ID)
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, n.HTTP+"/v1/status?local", nil)
	if err != nil {
		return err
	}

	response, err := web.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	var status struct {
		Node  int
		Epoch int64
	}
	if err := json.NewDecoder(response.Body).Decode(&status); err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK || status.Node != n.ID {
		return fmt.Errorf("status of node %d: %s from node %d", n.ID, response.Status, status.Node)
	}
	// The second argument is the amount by which the epoch must have risen. It may stay the same.
	onResponse(status.Epoch, 0)
	return nil
}
