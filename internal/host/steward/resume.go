package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/property"
)

// SetKeyspaceSuspended suspends or resumes a keyspace. While it is suspended, the etcd port refuses
// all its clients, and its leases do not expire. Each lease gets its full TTL again when the
// keyspace is resumed.
//
// A keyspace that is set aside never serves again. Its resumption puts a copy under the same name,
// which is an ordinary keyspace with the same revisions, leases, users and fence, but without a
// link. That needs its quorum and room for the copy. If ctx ends first, the copying goes on, and a
// repeated call waits for it.
func (a *Admin) SetKeyspaceSuspended(ctx context.Context, name string, suspended bool) error {
	return a.changeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		change := catalog.SetSuspended{ID: g.ID, Suspended: suspended}
		switch {
		case g.Access.Suspended == suspended:
			return nil, nil
		case !g.Stage().IsSetAside():
			return change, nil
		}

		if a.s.restorer == nil {
			return nil, errNoEtcdFiles
		}
		err := a.s.restorer.ResumeAsCopy(ctx, g.ID, name)
		// Another node may have proposed the swap, perhaps for an earlier call. A failure here
		// only leaves this node's catalog behind for a moment.
		_ = a.s.cfg.Meta.CatchUp(ctx)
		return nil, err
	}, property.Suspension, property.Terms)
}
