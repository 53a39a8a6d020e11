package keyspaces

import (
	"errors"
	"slices"
	"time"

	"flotilla"
	"flotilla/mvcc"
)

// leftoversInterval is how often a node checks whether the files that it has set aside are
// still needed.
const leftoversInterval = time.Second

// dropLeftovers removes the leftovers that are no longer needed. When a keyspace's replica is
// rebuilt after damage, its old file is not deleted but set aside as a leftover, because it may be
// the last copy of the data. It can go once the new replica here has caught up, or once the
// keyspace has left this node.
func (n *Node) dropLeftovers() {
	for _, id := range n.store.Leftovers() {
		replacement, obsolete := n.replacementOf(id)
		if !obsolete {
			continue
		}
		if err := n.store.DropLeftovers(id, replacement); err == nil {
			n.log.Info("the files that were set aside for a keyspace are no longer needed, and are removed",
				"group", id)
		} else if !errors.Is(err, mvcc.ErrClosed) && !errors.Is(err, flotilla.ErrNoSpace) {
			n.log.Warn("the files that were set aside for a keyspace cannot be removed", "group", id, "error", err)
		}
	}
}

// replacementOf reports whether the leftovers of a keyspace are obsolete, and returns the machine
// that has replaced them. That machine is nil if the keyspace has left this node.
func (n *Node) replacementOf(id flotilla.GroupID) (_ *mvcc.Machine, obsolete bool) {
	replica, here := n.host.Replica(id)
	if !here {
		// Keep the files if the new replica has yet to be made. A catalog that does not name the
		// group proves nothing, and the node's next start sets such files aside.
		_, isNamed := n.host.View().FindGroup(id)
		return nil, isNamed && !n.expectsReplica(id)
	}
	if replica.Err != nil || replica.Leader == 0 {
		// The new replica has failed, or knows no leader.
		return nil, false
	}
	replacement, err := n.caughtUp(n.ctx, id)
	return replacement, err == nil
}

// FileIndex returns the last log entry that a keyspace's file has applied, or 0 if the file cannot
// be read. The host asks before it decides on a file that no replica uses. A program has no use
// for it.
func (n *Node) FileIndex(id flotilla.GroupID) flotilla.Index { return n.store.FileIndex(id) }

// SetAsideIfForeign renames a keyspace's file that is another cluster's or group's.
func (n *Node) SetAsideIfForeign(id flotilla.GroupID) error { return n.store.SetAsideIfForeign(id) }

// SetWriter names the node's present start in the files that it writes. The host calls it.
func (n *Node) SetWriter(start string) { n.store.SetWriter(start) }

// SetAsideUnlessWrittenBy renames a keyspace's file that a clone has written. The host calls it.
func (n *Node) SetAsideUnlessWrittenBy(id flotilla.GroupID, isOwn func(start string) bool) error {
	return n.store.SetAsideUnlessWrittenBy(id, isOwn)
}

// Close closes the machine. If the replica ends only to be rebuilt, as after damage to its log,
// Close sets its file aside instead. It also does so while the node has no host yet, because it
// cannot consult the catalog then. dropLeftovers removes the file later.
func (m machine) Close() error {
	if !m.node.hasHost.Load() || m.node.expectsReplica(m.group) {
		return m.SetAside()
	}
	return m.Machine.Close()
}

// expectsReplica reports whether the catalog has this node as a member of a keyspace, or wants it
// to be one. If the node has no replica then, it will get one, as when a damaged one is rebuilt.
func (n *Node) expectsReplica(id flotilla.GroupID) bool {
	g, found := n.host.View().FindGroup(id)
	self := n.host.NodeID()
	return found &&
		!g.Deleted &&
		(g.Members.Contains(self) || slices.Contains(g.Voters, self) || slices.Contains(g.Learners, self))
}
