package keyspaces

import (
	"cmp"
	"context"
	"time"

	"flotilla"
)

// leadsUpToDate reports whether replica, which is this node's, leads its group, and has applied
// every write that any node may have acknowledged under it.
func (n *Node) leadsUpToDate(replica *flotilla.GroupStatus) bool {
	return replica.Leader == n.host.NodeID() && replica.Applied >= replica.CommitBound
}

// AwaitCommitBounds waits until those of the groups that this node leads have applied every write
// that any node has acknowledged under it. A follower commits a write and answers its client before
// the leader does. So whoever takes the leader's state for the latest calls this first.
//
// Unlike a linearizable read it sends nothing and wakes no group, and so does not prove that the
// node still leads. It fails after timeout. It is exported for flotilla's own packages.
func (n *Node) AwaitCommitBounds(ctx context.Context, timeout time.Duration, groups ...flotilla.GroupID) (err error) {
	// Note all bounds first, so that the waits of busy groups do not add up.
	bounds := map[flotilla.GroupID]flotilla.Index{}
	for _, g := range groups {
		replica, _ := n.host.Replica(g)
		if replica.Leader == n.host.NodeID() && replica.Applied < replica.CommitBound {
			bounds[g] = replica.CommitBound
		}
	}
	if len(bounds) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for g, bound := range bounds {
		err = cmp.Or(err, n.host.Group(g).Wait(ctx, bound))
	}
	return err
}
