package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/replica/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// startCheckTime is how long after a node is ready the failure of a replica is blamed on the start.
// In a rolling update, Kubernetes ends the next pod once this one has been ready for the Helm
// chart's minReadySeconds. startCheckTime covers that time and one more readiness probe.
const startCheckTime = 15 * time.Second

// startCheck keeps a node unready if its start has taken a replica out of service while the group
// continues elsewhere. A new version or setting may be the cause, and a rolling update must stop
// before it does the same to a majority. A replica that fails later leaves its node ready.
type startCheck struct {
	replica func(wire.GroupID) (flotilla.GroupStatus, bool)

	mu sync.Mutex
	// unconfirmed are the replicas that the node has started with, until they are seen in service
	// after startCheckTime.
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

// run waits until ready is closed, and then calls release every startCheckTime. It returns once no
// replica is unconfirmed, or ctx has ended.
func (c *startCheck) run(ctx context.Context, ready <-chan struct{}) {
	select {
	case <-ready:
	case <-ctx.Done():
	}
	for syncutil.Sleep(ctx, startCheckTime) == nil {
		if c.release() == 0 {
			return
		}
	}
}

// release forgets the replicas that are in service or gone, and returns how many are left.
func (c *startCheck) release() int {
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
