package keyspaces

import (
	"context"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/internal/cluster/peek"
	"flotilla/internal/format/level"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
)

// Propose is Group.Propose for a client's command to a keyspace. It refuses the command with
// mvccwire.ErrNoSpace in two cases:
//   - The command would grow the keyspace while too few of its voters have disk space.
//   - The command would exceed the quota with existing values that it stores again, as a put with
//     ignore_value does.
//
// Both checks come before the log, so that replicas of all versions compute the same state from it.
// But a check here misses concurrent commands, and a node without a replica cannot measure values.
// So from upgrade level 3 on, the command also tells the machine to measure them (mvccwire.Exact).
// A put never raises the level.
//
// Any other command is refused only if it would stop the keyspace for lack of space (diskfit.go).
//
// A keep-alive of a short lease usually needs no entry in the log. Its result then has only
// a Value.
func (n *Node) Propose(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
	if err := n.requireLevel(command); err != nil {
		return flotilla.Result{}, err
	}
	if len(command) > 0 && mvccwire.Op(command[0]) == mvccwire.OpLeaseRenew {
		if answer := n.leases.renewInMemory(ctx, g, command); len(answer) > 0 {
			return flotilla.Result{Value: answer}, nil
		}
	}

	demand := mvcc.DemandOf(command)
	// size is the bytes by which the request itself grows the keyspace. kept names the keys whose
	// existing values it stores again.
	size, kept := demand.Size, demand.Kept
	if m := n.store.Lookup(g.ID()); m != nil && len(kept) > 0 {
		// Add the existing values that the command stores again. The query brings m up to date.
		if _, err := g.Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil)); err != nil {
			return flotilla.Result{}, err
		}
		values, err := m.Weigh(kept)
		// Refuse the command here only if those values are what exceeds the quota. If the request
		// alone does not fit, the machine refuses it and raises the alarm NOSPACE.
		if s := m.Summary(); err == nil && s.Size+size <= s.Quota && s.Size+size+values > s.Quota {
			return flotilla.Result{}, mvccwire.ErrNoSpace
		}
		size += values
	}

	if size > 0 && !n.leases.diskSpace.admit(ctx, g.ID(), n.votersOf(g.ID()), size) {
		return flotilla.Result{}, mvccwire.ErrNoSpace
	}
	if demand.DeletesMany {
		// Copy the command. The call to a slow voter may outlast Propose, whose caller is then free
		// to reuse the bytes.
		err := n.leases.diskSpace.admitDeletes(ctx, g.ID(), [][]byte{slices.Clone(command)})[0]
		if err != nil {
			return flotilla.Result{}, err
		}
	} else if size == 0 || n.leases.diskSpace.logLow.Load() {
		// A command that adds no data still needs space in the logs. So does one that was admitted
		// above, if this node's log is nearly full.
		if err := n.AdmitEntry(ctx, g.ID()); err != nil {
			return flotilla.Result{}, err
		}
	}

	if len(kept) > 0 && n.host.View().Level() >= level.Tenants {
		command = mvccwire.Exact(command)
	}
	return n.proposeUnlessReplaced(ctx, g, command)
}

func (n *Node) votersOf(id flotilla.GroupID) []flotilla.NodeID {
	entry, _ := peek.Group(n.host.View(), id)
	return entry.Members.Voters
}

// requireLevel refuses a command whose operation is not allowed until the operator finalizes an
// upgrade. An older replica would skip the command while the others apply it. Both the proposer and
// the keyspace's leader make this check.
func (n *Node) requireLevel(command []byte) error {
	if len(command) == 0 {
		return nil
	}
	needed, _ := level.OfKeyspaceOp(command[0])
	switch {
	case needed <= level.LastAutomatic, mvcc.Vet(command) != nil:
		// The operation needs no finalized upgrade, or the command is malformed. The leader refuses
		// a malformed one.
		return nil
	case !n.hasHost.Load(): // a forwarded command can come between flotilla.Open and Start
		return &flotilla.Error{Code: flotilla.CodeNotApplied, Detail: "the node is starting"}
	}
	return n.host.View().Require(needed, fmt.Sprintf("operation %d of a keyspace", command[0]))
}

// AdmitKeyspace fails with CodeConflict while too few nodes have space. The host calls it before it
// makes or imports a keyspace.
func (n *Node) AdmitKeyspace(ctx context.Context) error {
	if n.leases.diskSpace.admit(ctx, newKeyspace, n.leases.diskSpace.nodes(), 1) {
		return nil
	}
	return &flotilla.Error{Code: flotilla.CodeConflict, Detail: "disks are nearly full: " + freeSpaceAdvice}
}
