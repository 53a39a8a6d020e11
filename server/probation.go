package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/guard"
	"flotilla/internal/pause"
	"flotilla/raft/wire"
)

// probationTime is for how long after a node is ready the failure of a replica is blamed on the start. It covers the chart's
// minReadySeconds and one probe, after which Kubernetes ends the next pod.
const probationTime = 15 * time.Second

// probation keeps a node unready if its start has taken a replica out of service while the group goes on elsewhere. A new version or
// setting may be the cause, and a rolling update must stop before it does the same to a majority. A replica that fails later leaves
// its node ready.
type probation struct {
	replica func(wire.GroupID) (flotilla.GroupStatus, bool)

	mu sync.Mutex
	// unproven are the replicas that the node has started with, until they are seen in service after probationTime.
	unproven map[wire.GroupID]bool
}

func newProbation(atStart []flotilla.GroupStatus, replica func(wire.GroupID) (flotilla.GroupStatus, bool)) *probation {
	p := &probation{replica: replica, unproven: map[wire.GroupID]bool{}}
	for _, g := range atStart {
		p.unproven[g.ID] = true
	}
	return p
}

// run returns once all replicas have proven themselves, or ctx has ended.
func (p *probation) run(ctx context.Context, ready <-chan struct{}) {
	select {
	case <-ready:
	case <-ctx.Done():
	}
	for pause.For(ctx, probationTime) == nil {
		if p.release() == 0 {
			return
		}
	}
}

// release forgets the replicas that are in service or gone, and returns how many are left.
func (p *probation) release() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id := range p.unproven {
		if g, here := p.replica(id); !here || g.Err == nil {
			delete(p.unproven, id)
		}
	}
	return len(p.unproven)
}

// err names those of replicas that keep the node unready. It is nil if there are none.
func (p *probation) err(replicas []flotilla.GroupStatus) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	var failed []wire.GroupID
	for _, g := range replicas {
		if g.LeftBehind && p.unproven[g.ID] && outOfService(g.Err) && !errors.Is(g.Err, guard.ErrLeftClosed) {
			failed = append(failed, g.ID)
		}
	}
	if len(failed) == 0 {
		return nil
	}
	return fmt.Errorf("since its start, this node is out of service in %s: keep the other nodes running, and read its log", groupNames(failed))
}
