package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/cluster/catalogsync"
	"flotilla/internal/cluster/peek"
	"flotilla/mvcc/mvccwire"
	"flotilla/server/survey"
)

// Below upgrade level 9, a keyspace that is set aside is resumed where it is, and then serves
// clients under its temporary name. A node whose catalog shows that also knows that the keyspace
// has lost its real name, so its writes do no harm. It marks them with DespiteRetirement, and the
// retired group accepts them (ADR 0026).

// isResumed reports whether a keyspace has a temporary name and yet admits clients.
func (n *Node) isResumed(id flotilla.GroupID) bool {
	entry, _ := peek.Group(n.host.View(), id)
	return !entry.Access.Suspended && entry.Stage().IsSetAside()
}

// Unretire undoes the retirement of a replaced keyspace, which then does not expire. It refuses
// while a node may not know of the replacement, since that node would take writes for the keyspace
// under its old name.
func (n *Node) Unretire(ctx context.Context, id flotilla.GroupID) error {
	ctx, cancel := context.WithTimeout(ctx, swapTimeout)
	defer cancel()
	waiting, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if silent := catalogsync.Unconfirmed(waiting, n.host, n.host.View()); len(silent) > 0 {
		return &flotilla.Error{
			Code:  flotilla.CodeConflict,
			Group: id,
			Detail: "until the upgrade is finalized, resuming a replaced keyspace needs all nodes, and there is " +
				"no answer from " + survey.Names("node", silent) + ": use `flotilla keyspace copy` instead",
		}
	}
	_, err := n.host.Group(id).ProposeWait(ctx, mvccwire.Retire(false))
	return err
}
