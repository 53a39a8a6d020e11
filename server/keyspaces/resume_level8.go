package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/cluster/catalogsync"
	"flotilla/mvcc/mvccwire"
	"flotilla/server/survey"
)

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
