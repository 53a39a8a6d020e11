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

// epochInterval is the time between two polls of a node. An epoch that falls in a crash shows only
// until the node has caught up.
const epochInterval = 250 * time.Millisecond

// epochs holds for each node the checker that its epoch never falls.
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

// NewDisk says that a node has lost its data, so that its epoch starts again from zero. The caller
// calls it while the node is down. It suspends the node's checker and immediately ends the
// suspension, which resets the checker.
func (l *Load) NewDisk(node int) { l.DiskMayBeLost(node)() }

// DiskMayBeLost says that a node may empty its directory at any moment until end is called. Its
// epoch is not judged meanwhile.
func (l *Load) DiskMayBeLost(node int) (end func()) { return l.epochChecker(node).Suspend() }

// startEpochs polls every node at a fixed interval. No poll waits for another, so a paused node
// hides no other.
func (l *Load) startEpochs(context.Context) error {
	web := l.cfg.HTTP
	if web == nil {
		// The default transport would obey a proxy.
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

// observeEpoch reads n's epoch from its status, and has it checked.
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
	// The 0 is the least rise that is demanded: the epoch may stay as it is.
	onResponse(status.Epoch, 0)
	return nil
}
