package keyspaces

import (
	"context"
	"time"

	"flotilla"
)

// commitBoundWait is how long a leader's figures wait for the writes that its followers have
// acknowledged. It covers a round trip between continents, and still leaves time to report on a
// keyspace that is stuck.
const commitBoundWait = 250 * time.Millisecond

// LeadsUpToDate reports whether replica, which is this node's, leads its group, and has applied
// every write that any node may have acknowledged under it. It is exported for flotilla's own
// packages.
func (n *Node) LeadsUpToDate(replica *flotilla.GroupStatus) bool {
	return replica.Leader == n.host.NodeID() && replica.Applied >= replica.CommitBound
}

// AwaitCommitBounds waits until those of the groups that this node leads have applied every write
// that any node has acknowledged under it. A follower commits a write and answers its client before
// the leader does. Scripts take the leader's figures for the latest, so those call this first.
//
// Unlike a linearizable read it sends nothing and wakes no group, and so does not prove that the
// node still leads. It gives up after commitBoundWait, because figures are needed most where there
// is no quorum. So no decision may rest on it. It is exported for flotilla's own packages.
func (n *Node) AwaitCommitBounds(ctx context.Context, groups ...flotilla.GroupID) {
	// Note all bounds first, so that the waits of busy groups do not add up.
	bounds := map[flotilla.GroupID]flotilla.Index{}
	for _, g := range groups {
		replica, _ := n.host.Replica(g)
		if replica.Leader == n.host.NodeID() && replica.Applied < replica.CommitBound {
			bounds[g] = replica.CommitBound
		}
	}
	if len(bounds) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, commitBoundWait)
	defer cancel()
	for g, bound := range bounds {
		_ = n.host.Group(g).Wait(ctx, bound)
	}
}
