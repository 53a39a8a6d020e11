package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/server/internal/dryrun"
)

// serveSizes answers from memory, so it wakes no group and opens no file. A replica that still replays its log is left out.
func (n *Node) serveSizes(_ context.Context, _ flotilla.NodeID, ids []flotilla.GroupID) (sizes []dryrun.Size, _ error) {
	for _, id := range ids {
		replica, here := n.host.Replica(id)
		if machine := n.store.Lookup(id); here && machine != nil && replica.Err == nil && replica.Condition.HasState() {
			applied, _ := machine.Latest()
			s := machine.Summary()
			sizes = append(sizes, dryrun.Size{Group: id, Applied: applied, Quota: s.Quota, Bytes: s.Size, Leads: replica.Leader == n.host.NodeID()})
		}
	}
	return sizes, nil
}
