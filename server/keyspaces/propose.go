package keyspaces

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/upgrade"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
)

// Propose is Group.Propose for a client's command to a keyspace. It refuses with mvccwire.ErrNoSpace what would make the keyspace
// grow while too few of its voters have room on their disks, and what would exceed the quota by the values that it stores again.
//
// Both checks come before the log, so that replicas of all versions compute the same state from it. But a check here misses
// concurrent commands, and a node without a replica cannot weigh values. So once all nodes are upgraded, the command also tells
// the machine to weigh them (mvccwire.Exact).
//
// A keep-alive of a short lease usually needs no entry in the log. Its result then has only a Value.
func (n *Node) Propose(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
	if len(command) > 0 && mvccwire.Op(command[0]) == mvccwire.OpLeaseRenew {
		if answer := n.leases.renewInMemory(ctx, g, command); len(answer) > 0 {
			return flotilla.Result{Value: answer}, nil
		}
	}
	size, kept := mvcc.Growth(command)
	if m := n.store.Lookup(g.ID()); m != nil && len(kept) > 0 {
		if _, err := g.Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil)); err != nil { // brings m up to date
			return flotilla.Result{}, err
		}
		values, err := m.Weigh(kept)
		// If the request alone does not fit, the machine refuses it and raises the alarm.
		if s := m.Summary(); err == nil && s.Size+size <= s.Quota && s.Size+size+values > s.Quota {
			return flotilla.Result{}, mvccwire.ErrNoSpace
		}
		size += values
	}
	if size > 0 && !n.leases.room.admit(ctx, g.ID(), n.votersOf(g.ID()), size) {
		return flotilla.Result{}, mvccwire.ErrNoSpace
	}
	if len(kept) > 0 && n.upgraded(ctx) {
		command = mvccwire.Exact(command)
	}
	return n.proposeUnlessReplaced(ctx, g, command)
}

// votersOf is not inlined, because its copies of a catalog.Group take 2 KiB of stack. In the frame of Propose they would stay
// during the proposal, and the stack of each request would have to grow beyond 8 KiB.
//
//go:noinline
func (n *Node) votersOf(id flotilla.GroupID) []flotilla.NodeID {
	placed, _ := n.host.View().FindGroup(id)
	return placed.Members.Voters
}

// A put waits for the upgrade gate for upgradePatience at most. After a failure, puts leave it alone for upgradeRest times as long
// as the attempt took, so that a keyspace stays quick while group 0 has no majority.
const (
	upgradePatience = time.Second
	upgradeRest     = 20
)

// upgraded reports whether the cluster has passed the upgrade gate, and passes it if it can.
func (n *Node) upgraded(ctx context.Context) bool {
	began := time.Now()
	if next := n.nextUpgrade.Load(); !upgrade.Passed(n.host) && (next == nil || began.After(*next)) {
		ctx, cancel := context.WithTimeout(ctx, upgradePatience)
		defer cancel()
		if upgrade.RequireUpgraded(ctx, n.host) != nil {
			n.nextUpgrade.Store(new(time.Now().Add(upgradeRest * time.Since(began))))
		}
	}
	return upgrade.Passed(n.host)
}

// AdmitKeyspace fails with CodeConflict while too few nodes have room. The host calls it before it makes or imports a keyspace.
func (n *Node) AdmitKeyspace(ctx context.Context) error {
	if n.leases.room.admit(ctx, newKeyspace, n.leases.room.nodes(), 1) {
		return nil
	}
	return &flotilla.Error{Code: flotilla.CodeConflict, Detail: "disks are nearly full: " + makeRoom}
}
