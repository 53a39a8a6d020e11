package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// startCheckTime is the time after a node has become ready during which the failure of a replica is
// blamed on the node's start. In a rolling update, Kubernetes stops the next pod once this one has
// been ready for the Helm chart's minReadySeconds. startCheckTime covers that time and one more
// readiness probe.
const startCheckTime = 15 * time.Second

// startCheck stops a rolling update to a bad version or setting. If a replica fails right after its
// node has restarted, the update may be the cause, and must not go on to a majority of the nodes.
// So the node then reports that it is not ready. A replica that fails later leaves its node ready.
//
// All replicas that the node starts with are unconfirmed at first. Every startCheckTime, run
// confirms those that are in service. The readiness check calls err, which fails while an
// unconfirmed replica is out of service and its group continues on other nodes.
type startCheck struct {
	// replica returns the status of this node's replica of a group, if it has one.
	replica func(wire.GroupID) (flotilla.GroupStatus, bool)

	mu sync.Mutex
	// unconfirmed holds the groups of the unconfirmed replicas.
	unconfirmed map[wire.GroupID]bool
}

func newStartCheck(
	atStart []flotilla.GroupStatus,
	replica func(wire.GroupID) (flotilla.GroupStatus, bool),
) *startCheck {
	c := &startCheck{replica: replica, unconfirmed: map[wire.GroupID]bool{}}
	for _, g := range atStart {
		c.unconfirmed[g.ID] = true
	}
	return c
}

// run waits until ready is closed, and then calls confirm every startCheckTime. It returns once no
// replica is unconfirmed, or ctx has ended.
func (c *startCheck) run(ctx context.Context, ready <-chan struct{}) {
	select {
	case <-ready:
	case <-ctx.Done():
	}
	for syncutil.Sleep(ctx, startCheckTime) == nil {
		if c.confirm() == 0 {
			return
		}
	}
}

// confirm drops from c.unconfirmed the replicas that are in service or were removed, and returns
// how many are still unconfirmed.
func (c *startCheck) confirm() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.unconfirmed {
		if g, here := c.replica(id); !here || g.Err == nil {
			delete(c.unconfirmed, id)
		}
	}
	return len(c.unconfirmed)
}

// err returns an error that names the replicas which keep the node unready, or nil if there are
// none. Such a replica is unconfirmed and out of service, while its group continues under a leader
// on another node (LeftBehind). A replica that the operator has taken out of service with
// --leave-closed does not count.
func (c *startCheck) err(replicas []flotilla.GroupStatus) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var failed []wire.GroupID
	for _, g := range replicas {
		if g.LeftBehind && c.unconfirmed[g.ID] && outOfService(g.Err) && !errors.Is(g.Err, guard.ErrLeftClosed) {
			failed = append(failed, g.ID)
		}
	}
	if len(failed) == 0 {
		return nil
	}
	return fmt.Errorf("since its start, this node is out of service in %s: keep the other nodes running, and read its log",
		groupNames(failed))
}
