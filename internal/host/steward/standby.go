package steward

import (
	"context"
	"crypto/x509"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/property"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// The methods of this file serve a cluster that is the standby of another, which means that it
// keeps a copy of that cluster's keyspaces. They are exported for flotilla's own packages.

// ChangeStandby replaces the cluster's catalog.Standby by the result of edit. edit may be called
// several times.
func (a *Admin) ChangeStandby(ctx context.Context, edit func(catalog.Standby) catalog.Standby) error {
	err := a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		next := edit(v.Standby())
		if err := next.Check(); err != nil {
			return nil, badRequest("standby: %v", err)
		} else if next.Equal(v.Standby()) {
			return nil, nil
		}
		return catalog.SetStandby{Was: v.Standby(), Standby: next}, nil
	})
	if err != nil {
		return err
	}
	// Status may be reporting that a restore has lost this setting. It is set now, so end that.
	return a.SettleMissing(ctx, "", property.Standby)
}

// SetIssuers sets the other clusters whose certificates a keyspace accepts, if they were issued for
// its name.
func (a *Admin) SetIssuers(ctx context.Context, name string, issuers []catalog.Issuer) error {
	if err := checkIssuers(issuers); err != nil {
		return err
	}
	return a.ChangeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		return catalog.SetIssuers{ID: g.ID, Issuers: issuers}, nil
	}, property.Trust)
}

func checkIssuers(issuers []catalog.Issuer) error {
	for _, issuer := range issuers {
		_, err := x509.ParseCertificate([]byte(issuer.CA))
		if err != nil || pki.ValidateCluster(issuer.Cluster) != nil {
			return badRequest("the issuer %.64q is not the name of a cluster with the certificate of a CA",
				issuer.Cluster)
		}
	}
	if len(issuers) > catalog.MaxAuthorities {
		return badRequest("%d CAs of other clusters: a keyspace has %d at most", len(issuers), catalog.MaxAuthorities)
	}
	return nil
}

// Mirror copies another cluster's revocations, and its bindings of CAs to keyspaces. The call is
// safe to repeat.
func (a *Admin) Mirror(ctx context.Context, m certauth.Mirror) error {
	if m.DryRun {
		return a.checkMirrored(ctx, m)
	}
	v, err := a.viewToPlanFrom(ctx)
	if err != nil {
		return err
	}

	toRepeat, others := m.Changes(v)
	if err := reportLeftOut(m, a.revokeAll(ctx, toRepeat)); err != nil {
		return err
	}
	return a.proposeInOrder(ctx, others)
}

// checkMirrored is the dry run of Mirror. It compares m with this node's catalog.
func (a *Admin) checkMirrored(ctx context.Context, m certauth.Mirror) error {
	toRepeat, others := m.Changes(a.s.cfg.Meta.View())
	if len(others) > 0 {
		return certauth.ErrNotMirrored
	}
	for _, r := range toRepeat {
		refusal := a.checkNotNodeCertificate(ctx, r)
		if refusal == nil {
			return certauth.ErrNotMirrored
		}
		if err := reportLeftOut(m, refusal); err != nil {
			return err
		}
	}
	return nil
}

// reportLeftOut passes err to m.LeftOut if it says that a revocation would shut out a node. It
// returns any error that it has not passed on.
func reportLeftOut(m certauth.Mirror, err error) error {
	if wire.CodeOf(err) != wire.CodeUnsafe || m.LeftOut == nil {
		return err
	}
	m.LeftOut(err)
	return nil
}
