package read

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// A keyspace that lost its name below upgrade level 9 has no tenure, and its row lost its access.
// This file finds its policy in the last catalog in which it, or its successor, was live.

// restrictedPolicyWithoutTenure is policyWithoutTenure, but if a later group used the name, it
// admits only the clients that that group's policy admits too. A withdrawal may be only there.
func (f policyFinder) restrictedPolicyWithoutTenure(ctx context.Context, id records.HistoryID) (Terms, error) {
	policy, err := f.policyWithoutTenure(ctx, id)
	if n := len(f.account.Histories); err == nil && n > 0 && f.account.Histories[n-1].ID() != id {
		later, _, err := f.lastPolicy(ctx, f.account.Histories[n-1].ID())
		if err != nil {
			return Terms{}, err
		}
		policy.Access = certauth.Restricted(policy.Access, later.Access)
	}
	return policy, err
}

// policyWithoutTenure returns the policy from the last catalog in which the owner id, or the group
// that replaced it, owns the name.
func (f policyFinder) policyWithoutTenure(ctx context.Context, id records.HistoryID) (Terms, error) {
	// The keyspace is gone if it is deleted, or if it lost its name, and that is free or another
	// tenant's. Below level 5 a successor has no tenant id to go by.
	isGone := func(c contents.SavedCatalog) bool {
		g, _ := c.FindGroup(id.Group)
		ownerID, isTaken := c.Keyspace(id.Name)
		owner, _ := c.FindGroup(ownerID)
		mayBeSuccessor := c.TenantOf(ownerID) == c.TenantOf(id.Group) ||
			(owner.Tenant == 0 && g.Until != catalog.Forever)
		hasNoSuccessor := g.FormerName == id.Name && !(isTaken && mayBeSuccessor)
		return contents.IsDeleted(c.View, id.Group) || g.AwaitsBackup() || hasNoSuccessor
	}
	c := f.account.Newest
	if isGone(c) {
		if err := f.account.ListOlderSnapshots(ctx); err != nil {
			return Terms{}, err
		}
		last, next, err := f.account.CatalogsAround(ctx, f.account.Catalogs, c, isGone)
		if err == nil {
			err = f.account.Reader.CheckNoneLostBetween(last, next)
		}
		if err != nil {
			return Terms{}, err
		}
		c = last
	}

	// The group that owns the name in c is either id, or one that replaced id. That group's policy
	// applies, provided that id owns the name too, or had it before it was replaced.
	ownerID, isTaken := c.Keyspace(id.Name)
	if g, _ := c.FindGroup(id.Group); !isTaken || isGone(c) || g.OwnName() != id.Name {
		return Terms{}, noSavedRow(id)
	}
	owner, _ := c.FindGroup(ownerID)
	return f.termsOf(c.View, &owner, c.SavedAt), nil
}
