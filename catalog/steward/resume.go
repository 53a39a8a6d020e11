package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/internal/node/hooks/stewardhooks"
)

// SetKeyspaceSuspended suspends or resumes a keyspace. While it is suspended, the etcd port refuses
// all its clients, and its leases do not expire. Each lease gets its full TTL again when the
// keyspace is resumed. Suspending is refused with CodeConflict while a node may run version 0.2
// or older.
//
// A keyspace that is set aside never serves again. Its resumption puts a copy under the same name,
// which is an ordinary keyspace with the same revisions, leases, users and fence, but without a
// link. That needs its quorum and room for the copy. If ctx ends first, the copying goes on, and a
// repeated call waits for it. Below upgrade level 9 it is resumed where it is, and no longer
// expires.
func (a *Admin) SetKeyspaceSuspended(ctx context.Context, name string, suspended bool) error {
	return a.changeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		change := catalog.SetSuspended{ID: g.ID, Suspended: suspended}
		switch {
		case g.Access.Suspended == suspended:
			return nil, nil
		case !g.Stage().IsSetAside():
			return change, nil
		case a.s.cfg.Meta.View().Level() < level.Version09:
			// A suspension must work without the keyspace's quorum, so only a resumption fails.
			if err := a.keepBelowLevel8(ctx, g); err != nil && !suspended {
				return nil, err
			}
			return change, nil
		}

		keyspaces, ok := a.s.restorer.(stewardhooks.Resumer)
		if !ok {
			return nil, errNoEtcdFiles
		}
		err := keyspaces.ResumeAsCopy(ctx, g.ID, name)
		// Another node may have proposed the swap, perhaps for an earlier call. A failure here
		// only leaves this node's catalog behind for a moment.
		_ = a.s.cfg.Meta.CatchUp(ctx)
		return nil, err
	}, property.Suspension, property.Terms)
}
