package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/server/internal/dryrun"
)

// serveSizes returns the quotas and sizes of the local replicas of ids, for `flotilla apply`. It
// answers from memory, so it wakes no group and opens no file. It leaves out a replica that has
// failed, or has no usable state yet, such as one that still replays its log after a start.
func (n *Node) serveSizes(_ context.Context, _ flotilla.NodeID, ids []flotilla.GroupID) (sizes []dryrun.Size, _ error) {
	for _, id := range ids {
		replica, here := n.host.Replica(id)
		machine := n.store.Lookup(id)
		if here && machine != nil && replica.Err == nil && replica.Condition.HasState() {
			applied, _ := machine.Latest()
			s := machine.Summary()
			sizes = append(sizes, dryrun.Size{
				Group:   id,
				Applied: applied,
				Quota:   s.Quota,
				Bytes:   s.Size,
				Leads:   n.LeadsUpToDate(&replica),
				Tenant: ops.Tenant{
					Known:  true,
					Link:   machine.Link().Append(nil),
					Fenced: machine.Fenced(),
					// A keyspace that was never written to has revision 1.
					Empty: s.Revision <= 1 && s.Leases == 0 && s.AuthRevision == 0,
				},
			})
		}
	}
	return sizes, nil
}

// Describe carries out ops.Describe at this node. It is exported for flotilla's own packages, as
// is Site.
func (n *Node) Describe(ctx context.Context, q ops.Declaration) (ops.Description, error) {
	d, err := dryrun.Describe(ctx, n.host, q)
	if own := n.requestLimits.own.Load(); own != nil {
		d.RequestBytes, d.TxnOps = own.Bytes, own.TxnOps
	}
	return d, err
}

// Site describes this cluster as it would to a standby. known is the digest of a description that
// the caller already has. If the digest is still the same, the result has only the digest.
func (n *Node) Site(ctx context.Context, port ops.Port, known []byte) (*ops.Site, error) {
	return dryrun.Site(ctx, n.host, port, known)
}
