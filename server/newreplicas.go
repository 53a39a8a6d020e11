package server

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

const (
	// catchUpLimit is how long a new replica may be behind without a warning. The monitoring alert
	// FlotillaReplicaBehind uses the same duration.
	catchUpLimit = 20 * time.Minute
	// catchUpCheck is how often a node looks for new replicas that are behind, whether or not
	// anybody asks for a status.
	catchUpCheck = time.Minute
)

type replicaID struct {
	group wire.GroupID
	node  wire.NodeID
}

// newReplicas tracks how long new replicas have been catching up, as after a join or during a
// drain. They become voters once they have caught up.
//
// It is normal for a new replica to be behind, so only one that stays behind for catchUpLimit
// deserves a warning. The cluster's status is merged from reports of the present moment, and cannot
// tell how long that has lasted. So each node keeps the time itself, and reports the replicas that
// take too long. Both the replica's node and the group's leader do so, because either may have
// restarted and lost the time.
type newReplicas struct {
	mu          sync.Mutex
	behindSince map[replicaID]time.Time
}

// run updates c periodically until ctx ends. It looks only at the replicas that are awake, and
// wakes no sleeping group.
func (c *newReplicas) run(ctx context.Context, host *flotilla.Host) {
	for syncutil.Sleep(ctx, catchUpCheck) == nil {
		view := host.View()
		c.update(host.AwakeReplicas(), func(id wire.GroupID) []wire.NodeID {
			g, _ := view.FindGroup(id)
			return g.Voters
		}, time.Now())
	}
}

// update records the new replicas that are behind, and forgets all others. local has the status of
// this node's replicas. wantedVoters returns the voters that the catalog has planned for a group.
func (c *newReplicas) update(
	local []flotilla.GroupStatus,
	wantedVoters func(wire.GroupID) []wire.NodeID,
	now time.Time,
) {
	c.mu.Lock()
	defer c.mu.Unlock()
	behind := map[replicaID]time.Time{}
	for _, g := range local {
		for _, node := range g.Behind {
			// A new replica is one that the catalog wants as a voter, and that is not one yet.
			if slices.Contains(g.Voters, node) || !slices.Contains(wantedVoters(g.ID), node) {
				continue
			}
			id := replicaID{group: g.ID, node: node}
			behind[id] = c.behindSince[id]
			if behind[id].IsZero() {
				behind[id] = now
			}
		}
	}
	c.behindSince = behind
}

// findings returns a warning for each node with new replicas that have been behind for
// catchUpLimit. It leaves out the nodes that are not in reached, because another finding already
// reports them as unreachable. nameOf returns the name of a group, for the warning's text.
func (c *newReplicas) findings(
	reached []wire.NodeID,
	now time.Time,
	nameOf func(wire.GroupID) string,
) (list []protocol.Finding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	overdue := map[wire.NodeID][]wire.GroupID{}
	for id, since := range c.behindSince {
		if now.Sub(since) >= catchUpLimit && slices.Contains(reached, id.node) {
			overdue[id.node] = append(overdue[id.node], id.group)
		}
	}
	for _, node := range slices.Sorted(maps.Keys(overdue)) {
		reason := phrase.Of("new replicas have not caught up in %.0f minutes", catchUpLimit.Minutes())
		text := phrase.Of("node %d is far behind in %s: %s",
			node, phrase.Groups(overdue[node], nameOf), phrase.Detail(reason))
		list = append(list, emit.About(node, findings.ReplicaLagging, text, findings.CheckLaggingNode))
	}
	return list
}
