package keyspaces

import (
	"context"
	"errors"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/cluster/peek"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

// A restore in place creates a new group and gives it the keyspace's name. The old group is then
// "replaced". It is kept for a while under a temporary name, and is suspended, so that it admits no
// clients. The field Until of its catalog entry has the time at which it is to be deleted. Until is
// 0 for a keyspace with an ordinary name.
//
// The change of names is committed in group 0, but the old group commits writes without group 0. So
// a node that is cut off from group 0 would keep acknowledging writes that the restored keyspace
// lacks. To prevent that, the old group is "retired" by a command in its own log. From then on it
// refuses the writes of clients with ErrRetired.
//
// An operator may "resume" the replaced keyspace, so that it serves clients under its temporary
// name. A node whose catalog shows that the keyspace is resumed also knows of the restore, so its
// writes do no harm. It marks them with DespiteRetirement, and the retired group accepts them
// (ADR 0026).

// askRetiredInterval is how often a node asks a replaced keyspace whether it is retired, until the
// keyspace confirms it.
const askRetiredInterval = 15 * time.Second

// retire retires group id, and reports whether that succeeded before ctx ended. It asks all of the
// group's members to run serveRetire, because it may be that only one of them can reach the leader.
func (n *Node) retire(ctx context.Context, id flotilla.GroupID) bool {
	for a := range retireService.Each(ctx, n.host, n.membersOf(id), id) {
		if a.Err == nil {
			return true
		}
	}
	return false
}

// serveRetire proposes the retirement of group id for a peer. Retiring twice does no harm, so it
// proposes again as long as the outcome is unknown and ctx has not ended.
func (n *Node) serveRetire(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (peerrpc.None, error) {
	for {
		result, err := n.host.Group(id).ProposeWait(ctx, mvccwire.Retire(true))
		if err == nil {
			_, err = mvccwire.ReadAnswer(result.Value)
		}
		if err == nil ||
			flotilla.CodeOf(err) != wire.CodeUnknownOutcome ||
			syncutil.Sleep(ctx, exportRetryDelay) != nil {
			return peerrpc.None{}, err
		}
	}
}

// Retired reports whether a majority of the replicas of keyspace id confirms that it is retired.
// The steward calls it before it deletes a replaced keyspace.
func (n *Node) Retired(ctx context.Context, id flotilla.GroupID) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	// The query itself is of no interest. OpMayRenew is used because it is the only query that a
	// retired keyspace refuses.
	answer, err := n.host.Group(id).Query(ctx, mvccwire.Request(mvccwire.OpMayRenew, nil))
	if err == nil {
		_, err = mvccwire.ReadAnswer(answer)
	}
	return errors.Is(err, mvccwire.ErrRetired)
}

// watchReplaced keeps n.retired up to date until the node stops. That map says, for each replaced
// keyspace, whether it has confirmed its retirement. Every node runs this check, even one without a
// replica of the keyspace. The nodes that have replicas may all be out of reach, and another node
// must then report the problem.
func (n *Node) watchReplaced() {
	for ticks.Sleep(n.ctx, askRetiredInterval) == nil {
		for id := range n.retired.Range {
			// A keyspace without a name has been deleted.
			if n.nameOf(id.(flotilla.GroupID)) == "" {
				n.retired.Delete(id)
			}
		}
		for g := range n.host.View().Live() {
			// Skip the keyspaces that are not replaced: Until only says that a name is temporary,
			// and IsReplaced that it is the name of a replaced keyspace. Also skip those on which
			// this node must do no work at all (LeftClosed).
			if g.Until == 0 || !catalog.IsReplaced(g.Name, g.ID) || n.guard.LeftClosed(g.ID) {
				continue
			}
			if retired, asked := n.retired.Load(g.ID); !asked || !retired.(bool) {
				// Try recovers from a panic, so that one keyspace cannot stop the node.
				n.guard.Try(g.ID, "the check of a replaced keyspace", func() {
					n.retired.Store(g.ID, n.Retired(n.ctx, g.ID))
				})
			}
		}
	}
}

// replacedFindings returns a finding for the node's status if there are replaced keyspaces that
// have not confirmed their retirement. The steward does not delete those. The text names no node,
// so the findings of all nodes are equal, and the cluster's status shows only one.
func (n *Node) replacedFindings() []protocol.Finding {
	var kept []string
	for id, retired := range n.retired.Range {
		if name := n.nameOf(id.(flotilla.GroupID)); name != "" && !retired.(bool) {
			kept = append(kept, name)
		}
	}
	if kept == nil {
		return nil
	}
	return []protocol.Finding{emit.Finding(findings.ReplacedKept,
		phrase.Of("writes that were acknowledged around a restore or a failover may be only in %s", phrase.Keyspaces(kept)),
		phrase.Next("copy_and_look", "stop or reconnect any of its nodes that are cut off; once it has a leader, use `flotilla keyspace copy` and look for such writes "+
			"in the copy; it does not expire, so remove it with `flotilla keyspace delete` when you no longer need it"))}
}

// proposeUnlessReplaced proposes a command to a keyspace that may be retired, and is otherwise like
// Group.Propose. A retired keyspace takes the command only if an operator has resumed it. Otherwise
// the result holds the refusal ErrRetired, and the error is nil.
func (n *Node) proposeUnlessReplaced(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
	if n.isResumed(g.ID()) {
		return g.Propose(ctx, mvccwire.DespiteRetirement(command))
	}
	result, err := g.Propose(ctx, command)
	if err != nil {
		return result, err
	}
	_, refusal := mvccwire.ReadAnswer(result.Value)
	if !errors.Is(refusal, mvccwire.ErrRetired) || !n.hasItsName(ctx, g.ID()) {
		return result, nil
	}
	// The keyspace is retired, although the catalog says that no restore has replaced it. That
	// happens if the whole cluster was rebuilt from two parts: a catalog from before the keyspace
	// was replaced, and the keyspace's state from after that. Undo the retirement (Retire(false)),
	// and propose the command again.
	if _, err := g.Propose(ctx, mvccwire.Retire(false)); err != nil {
		return result, nil
	}
	return g.Propose(ctx, command)
}

// isResumed reports whether a keyspace has a temporary name (Until is set) and yet admits clients.
func (n *Node) isResumed(id flotilla.GroupID) bool {
	entry, _ := peek.Group(n.host.View(), id)
	return entry.Until != 0 && !entry.Access.Suspended
}

// hasItsName reports whether group 0 confirms that a keyspace still has its ordinary name, so that
// no restore has replaced it.
func (n *Node) hasItsName(ctx context.Context, id flotilla.GroupID) bool {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	// Read the settings only because that brings the local catalog up to date.
	if _, err := n.host.Admin().Settings(ctx); err != nil {
		return false
	}
	entry, _ := n.host.View().FindGroup(id)
	return entry.Name != "" && entry.Until == 0
}
