package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sort"
	"time"

	"flotilla/catalog"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
)

// Terms is a keyspace's policy as the backup has saved it: its access rules (Access), and its
// settings (Wishes). The name has nothing to do with Raft's terms.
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
	// Saved is when the catalog with this policy was saved.
	Saved time.Time
	// Revoked are the revocations of the whole cluster, from the newest saved catalog.
	Revoked []catalog.Revocation
	// Shared lists those of the keyspace's trusted CAs that another keyspace trusted too, or whose
	// clients were routed to another keyspace.
	Shared []catalog.Authority
	// Routes says, for each CA in Shared, to which keyspace the CA's clients were routed, and which
	// other keyspaces trusted it. A cluster must store these records before it trusts that CA for
	// the first time. Otherwise this keyspace would be the only one there that trusts the CA, and
	// would get the clients of the other keyspaces too. The records have the type Revocation only
	// because they are stored in that form; they revoke nothing. A CA that hundreds of keyspaces
	// shared has no entry.
	Routes map[catalog.Authority][]catalog.Revocation
	// Tenant is the keyspace's tenant id, by which the keyspaces that follow it recognize it after
	// a restore.
	Tenant uint64
}

// Terms returns the last saved policy of the keyspace that had this name and was the group id. The
// caller gets that id from State.Group. The errors are those of Restore.
//
// The policy must never admit a client whose access was withdrawn later. So:
//   - Terms returns the last policy, even if the data is restored to an earlier moment.
//   - It fails if that catalog is damaged or lost, instead of using an older one.
//   - If the name has passed to another group, the result admits only the clients that both
//     groups admit.
func (r *Reader) Terms(ctx context.Context, name string, id wire.GroupID) (policy Terms, err error) {
	// The inventory has only the newest catalog. If that lacks the keyspace, findPolicy fails, and
	// gets all catalogs in the next try.
	err = r.consult(ctx, question{names: []string{name}, need: newestState, waits: true}, func(a *account) (err error) {
		policy, err = a.findPolicy(ctx, name, id)
		return err
	})
	return policy, err
}

// findPolicy does the work of Terms.
func (a *account) findPolicy(ctx context.Context, name string, id wire.GroupID) (policy Terms, err error) {
	if errors.Is(a.noCatalog, errNoCatalog) {
		return policy, fmt.Errorf("%w: the catalog is missing", ErrNoMoment)
	} else if err := a.catalogFault(); err != nil {
		return policy, err
	}

	policy, err = a.lastPolicy(ctx, a.catalogs, a.newest, name, id)
	if err != nil {
		return policy, err
	}
	// If a later group has had the name, admit only the clients that its policy admits too.
	if n := len(a.histories); n > 0 && a.histories[n-1].id().Group != id {
		later, err := a.lastPolicy(ctx, a.catalogs, a.newest, name, a.histories[n-1].id().Group)
		if err != nil {
			return Terms{}, err
		}
		policy.Access = certauth.Restricted(policy.Access, later.Access)
	}
	policy.Revoked = a.newest.Revocations()
	return policy, nil
}

// lastPolicy returns the policy from the last catalog in which the group id, or the group that has
// replaced it, has the name. The caller passes the newest catalog as c. If the keyspace is gone in
// c, a binary search finds the last catalog that has it.
func (r *Reader) lastPolicy(
	ctx context.Context,
	catalogs []piece,
	c savedCatalog,
	name string,
	id wire.GroupID,
) (_ Terms, err error) {
	// The keyspace is gone if it is deleted, or if the group was replaced and the name has become
	// free since. So is one that is kept for good, while another tenant has its name.
	isGone := func(c savedCatalog) bool {
		g, _ := c.FindGroup(id)
		owner, exists := c.Keyspace(name)
		hasNoSuccessor := !exists || (g.Until == catalog.Forever && c.TenantOf(owner) != c.TenantOf(id))
		return isDeleted(c.View, id) || g.AwaitsBackup() || (g.FormerName == name && hasNoSuccessor)
	}
	if isGone(c) {
		c, err = r.lastCatalogBefore(ctx, catalogs, c, isGone)
		if err != nil {
			return Terms{}, err
		}
	}

	// owner is the group that has the name in c: either id, or a group that has replaced id. The
	// policy is the owner's, provided that id has the name too, or had it before it was replaced.
	owner, exists := c.Keyspace(name)
	if g, _ := c.FindGroup(id); !exists || isGone(c) || cmp.Or(g.FormerName, g.Name) != name {
		return Terms{}, fmt.Errorf("%w: no saved catalog has keyspace %s as group %d", ErrNoMoment, name, id)
	}

	g, _ := c.FindGroup(owner)
	return Terms{
		Access: g.Access, Wishes: g.Wishes, Saved: timeAt(c.savedAt), Tenant: g.TenantID(r.Cluster()),
		Shared: certauth.Shared(c.View, &g), Routes: certauth.Routes(c.View, &g),
	}, nil
}

// lastCatalogBefore returns the last of the catalogs for which isGone is false, or newest if there
// is none. It fails if the true last one is lost. The arguments are those of catalogsAround.
func (r *Reader) lastCatalogBefore(
	ctx context.Context,
	catalogs []piece,
	newest savedCatalog,
	isGone func(savedCatalog) bool,
) (savedCatalog, error) {
	last, next, err := r.catalogsAround(ctx, catalogs, newest, isGone)
	if err != nil {
		return last, err
	}
	return last, r.checkNoneLostBetween(last, next)
}

// catalogsAround returns the last of the catalogs for which isGone is false, or newest if there is
// none, and the first for which it is true. newest is the content of the last catalog, and isGone
// is true for it.
//
// The search is binary. It treats an unreadable catalog as one that still has the keyspace, and
// fails only if no later catalog turns out to have it.
func (r *Reader) catalogsAround(
	ctx context.Context,
	catalogs []piece,
	newest savedCatalog,
	isGone func(savedCatalog) bool,
) (last, next savedCatalog, lastErr error) {
	last, next = newest, newest
	// The search goes on among the later catalogs after each false, and among the earlier ones
	// after each true. So the two that are kept here end up as neighbours.
	sort.Search(len(catalogs)-1, func(i int) bool {
		c, err := r.readCatalog(ctx, catalogs[i])
		if err == nil && isGone(c) {
			next = c
			return true
		}
		last, lastErr = c, err
		return false
	})
	return last, next, lastErr
}
