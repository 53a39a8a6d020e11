package keyspaces

import (
	"context"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
)

// Propose is Group.Propose for a client's command to a keyspace. It first checks that the command
// fits on the voters' disks and in the keyspace's quota.
//
// It refuses the command with mvccwire.ErrNoSpace in two cases:
//   - The command would grow the keyspace while too few of its voters have disk space.
//   - The command would exceed the quota with existing values that it stores again. A put with
//     ignore_value does that: it has no value of its own, and keeps the key's present one.
//
// Both checks are made before the command enters the log, because replicas of all versions must
// compute the same state from the log. But the check of the quota misses concurrent commands, and a
// node without a replica cannot measure the existing values. So the command also tells the state
// machine to measure them (mvccwire.Exact).
//
// A command that does not grow the keyspace is refused only if the voters could not log or apply it
// for lack of space (diskfit.go).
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
	size, err := n.growthOf(ctx, g, demand.Size, demand.Kept)
	if err != nil {
		return flotilla.Result{}, err
	}

	if size > 0 && !n.diskSpace.admit(ctx, g.ID(), n.votersOf(g.ID()), size) {
		return flotilla.Result{}, mvccwire.ErrNoSpace
	}
	// Deleting a range, or the keys of a lease, writes to the keyspace's file, so it needs
	// space too.
	if demand.DeletesMany {
		// admitDeletes may send the command to the voters. Give it a copy, because the call to a
		// slow voter may outlast Propose, whose caller is then free to reuse the bytes.
		err := n.diskSpace.admitDeletes(ctx, g.ID(), [][]byte{slices.Clone(command)})[0]
		if err != nil {
			return flotilla.Result{}, err
		}
	} else if size == 0 || n.diskSpace.logLow.Load() {
		// Every command needs space in the voters' Raft logs, which AdmitEntry checks. For a
		// command that grows the keyspace, the call of admit above covers that too, unless the disk
		// of this node's log is nearly full (logLow).
		if err := n.AdmitEntry(ctx, g.ID()); err != nil {
			return flotilla.Result{}, err
		}
	}

	// Tell the state machine to count the existing values against the quota.
	if len(demand.Kept) > 0 {
		command = mvccwire.Exact(command)
	}
	// If a restore has replaced the keyspace, the error is nil, and the result holds the refusal
	// ErrRetired.
	return n.proposeUnlessReplaced(ctx, g, command)
}

// growthOf returns the number of bytes by which a command grows the keyspace g. size is what the
// request itself adds, and kept names the keys whose existing values it stores again. Only a node
// with a replica can add the size of those values.
//
// growthOf fails with mvccwire.ErrNoSpace if those values are what exceeds the quota. If the
// request alone does not fit, the machine refuses it later and raises the alarm NOSPACE.
func (n *Node) growthOf(ctx context.Context, g *flotilla.Group, size int64, kept [][]byte) (int64, error) {
	m := n.store.Lookup(g.ID())
	if m == nil || len(kept) == 0 {
		return size, nil
	}
	// This query is made only to bring m up to date.
	if _, err := g.Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil)); err != nil {
		return 0, err
	}
	values, err := m.Weigh(kept)
	s := m.Summary()
	requestFits := s.Size+size <= s.Quota
	valuesFit := s.Size+size+values <= s.Quota
	if err == nil && requestFits && !valuesFit {
		return 0, mvccwire.ErrNoSpace
	}
	return size + values, nil
}

// votersOf returns the voters of a group, according to this node's catalog.
func (n *Node) votersOf(id flotilla.GroupID) []flotilla.NodeID {
	entry, _ := n.host.View().PeekGroup(id)
	return entry.Members.Voters
}

// requireLevel refuses a command whose operation needs a higher upgrade level than the cluster has.
// An older replica would skip such a command while the others apply it. The cluster reaches a level
// above level.MinServing only when the operator finalizes an upgrade. Both the proposer and the
// keyspace's leader make this check.
func (n *Node) requireLevel(command []byte) error {
	if len(command) == 0 {
		return nil
	}
	needed, _ := level.OfKeyspaceOp(command[0])
	switch {
	case needed <= level.MinServing, mvcc.Vet(command) != nil:
		// The operation needs no finalized upgrade, or the command is malformed. The leader refuses
		// a malformed one.
		return nil
	case !n.hasHost.Load(): // a forwarded command can come between flotilla.Open and Start
		return &flotilla.Error{Code: flotilla.CodeNotApplied, Detail: "the node is starting"}
	}
	return n.host.View().Require(needed, fmt.Sprintf("operation %d of a keyspace", command[0]))
}

// AdmitKeyspace fails with CodeConflict if too few nodes have disk space for a new keyspace. The
// host calls it before it creates or imports a keyspace.
func (n *Node) AdmitKeyspace(ctx context.Context) error {
	// Ask whether a keyspace that has no replicas yet could grow by a single byte.
	if n.diskSpace.admit(ctx, newKeyspace, n.diskSpace.nodes(), 1) {
		return nil
	}
	return &flotilla.Error{Code: flotilla.CodeConflict, Detail: "disks are nearly full: " + freeSpaceAdvice}
}
