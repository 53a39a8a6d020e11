package backup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sort"
	"time"

	"flotilla/catalog"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
)

// Terms is a keyspace's policy as a saved catalog has it: its access rules, and its settings
// (Wishes).
//
// The policy is not part of a keyspace's data, but of the cluster's catalog, which the backup saves
// whenever it changes. For a keyspace that still exists, the policy comes from the newest saved
// catalog. For a deleted one, it comes from the last catalog that has the keyspace.
//
// A name can pass from one group to another. When a restore replaces a keyspace, the old group gets
// a temporary name, and keeps the real one in its FormerName.
type Terms struct {
	Access catalog.Access
	Wishes catalog.Wishes
	// Saved is when that catalog was saved.
	Saved time.Time
	// Revoked are the revocations of the whole cluster, from the newest saved catalog.
	Revoked []catalog.Revocation
	// Shared are the trusted CAs that also had clients of other keyspaces.
	Shared []catalog.Authority
	// Routes has, for the CAs in Shared, the records that a cluster needs before it trusts that CA
	// for the first time. They keep the clients of the other keyspaces out of this one. The records
	// have the form of revocations, but revoke nothing. A CA that hundreds of keyspaces shared has
	// no entry.
	Routes map[catalog.Authority][]catalog.Revocation
	// Tenant is the keyspace's tenant id, by which links know it.
	Tenant uint64
}

// Terms returns the last saved policy (access rules and settings) of the keyspace that was the
// group id, as State.Group names it. It never returns the policy of an earlier moment, because
// trust that was withdrawn since must not come back. For the same reason no older catalog is used
// in place of a damaged one. If the name has passed to another group, the result admits only the
// clients that both groups admit. The errors are those of Restore.
func (r *Reader) Terms(ctx context.Context, name string, id wire.GroupID) (policy Terms, err error) {
	err = r.newestFirst(ctx, func(need scope) error {
		return reread(ctx, func() error {
			all, err := r.allSnapshots(ctx)
			if err != nil {
				return err
			}
			histories, err := r.historiesFor(ctx, name, need)
			if err == nil {
				policy, err = r.findPolicy(ctx, all[wire.MetadataGroup], name, id, histories)
			}
			return err
		})
	})
	return policy, err
}

// findPolicy does the work of Terms. catalogs are the saved catalogs, oldest first. histories has
// the stored data of each group that has had the name, oldest first.
func (r *Reader) findPolicy(
	ctx context.Context,
	catalogs []piece,
	name string,
	id wire.GroupID,
	histories []*keyspaceHistory,
) (policy Terms, err error) {
	if len(catalogs) == 0 {
		return policy, fmt.Errorf("%w: the catalog is missing", ErrNoMoment)
	}
	newest, err := r.readCatalog(ctx, catalogs[len(catalogs)-1])
	if err != nil {
		return policy, err
	}

	policy, err = r.lastPolicy(ctx, catalogs, newest, name, id)
	if err != nil {
		return policy, err
	}
	// If a later group has had the name, admit only the clients that it admits too.
	if n := len(histories); n > 0 && histories[n-1].pieces[0].Group != id {
		later, err := r.lastPolicy(ctx, catalogs, newest, name, histories[n-1].pieces[0].Group)
		if err != nil {
			return Terms{}, err
		}
		policy.Access = intersectAccess(policy.Access, later.Access)
	}
	policy.Revoked = newest.Revocations()
	return policy, nil
}

// lastPolicy returns the policy from the last catalog in which the group id, or the group that has
// replaced it, has the name. c is the newest catalog. If the keyspace is gone there, a binary
// search finds the last catalog that has it.
func (r *Reader) lastPolicy(
	ctx context.Context,
	catalogs []piece,
	c savedCatalog,
	name string,
	id wire.GroupID,
) (_ Terms, err error) {
	// The keyspace is gone if its group is deleted, or if the group was replaced and the name has
	// become free since.
	isGone := func(c savedCatalog) bool {
		g, _ := c.FindGroup(id)
		_, exists := c.Keyspace(name)
		return isDeleted(c.View, id) || g.FormerName == name && !exists
	}
	if isGone(c) {
		var readErr error // The error from reading c.
		// The search leaves its result in c: the last catalog in which the keyspace is not gone. An
		// unreadable catalog counts as such, so it causes an error only if it ends up as
		// that result.
		sort.Search(len(catalogs)-1, func(i int) bool {
			older, err := r.readCatalog(ctx, catalogs[i])
			if err == nil && isGone(older) {
				return true
			}
			c, readErr = older, err
			return false
		})
		if readErr != nil {
			return Terms{}, readErr
		}
	}

	owner, exists := c.Keyspace(name)
	if g, _ := c.FindGroup(id); !exists || cmp.Or(g.FormerName, g.Name) != name {
		return Terms{}, fmt.Errorf("%w: no saved catalog has keyspace %s as group %d", ErrNoMoment, name, id)
	}

	g, _ := c.FindGroup(owner)
	return Terms{
		Access: g.Access, Wishes: g.Wishes, Saved: timeAt(c.saved), Tenant: g.TenantID(r.Cluster()),
		Shared: certauth.Shared(c.View, &g), Routes: certauth.Routes(c.View, &g),
	}, nil
}

// intersectAccess returns the access that admits only the clients that both a and b admit.
func intersectAccess(a, b catalog.Access) catalog.Access {
	both := b
	both.Open = a.Open && b.Open
	both.Suspended = a.Suspended || b.Suspended
	both.Authorities = nil
	for _, ca := range a.Authorities {
		if slices.Contains(b.Authorities, ca) {
			both.Authorities = append(both.Authorities, ca)
		}
	}
	both.Issuers = nil
	for _, issuer := range a.Issuers {
		if slices.Contains(b.Issuers, issuer) {
			both.Issuers = append(both.Issuers, issuer)
		}
	}
	return both
}
