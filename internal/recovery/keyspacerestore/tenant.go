package keyspacerestore

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/status/selection"
	"flotilla/internal/tenant/certauth"
	"flotilla/server/backup"
)

// A keyspace that is restored in place keeps its live policy. If the saved state is that of another
// tenant of the name, the present tenant's clients would get its keys. So a restore in place opens
// them to no client that their own tenant did not admit (ADR 0077).

// OtherTenantError is returned if a restore in place would give one tenant's keys to the clients of
// another. Nothing has been changed. Request.OtherTenant allows such a restore.
type OtherTenantError struct {
	Name string
	// Newcomers describes the clients that only the present keyspace is known to admit.
	Newcomers []string
	// Unread is why the saved tenant is not known, or nil.
	Unread error
}

// Error names the clients.
func (e *OtherTenantError) Error() string {
	who := strings.Join(e.Newcomers, ", and ")
	if e.Unread != nil {
		return fmt.Sprintf("the saved state may be that of another tenant of the name %s, and would be open to %s: %v",
			e.Name, who, e.Unread)
	}
	return fmt.Sprintf("the saved state is that of another tenant of the name %s, which is not known to admit %s",
		e.Name, who)
}

// checkSameClients returns an *OtherTenantError if the live keyspace is another tenant's than the
// saved state, and admits further clients. It passes if the source or the cluster knows no tenants.
func (a *applier) checkSameClients(ctx context.Context, source Source) error {
	if source.policy == nil || (source.ownGroup != 0 && source.ownGroup == a.holder) {
		return nil
	}
	live, revoked, err := a.readLive(ctx)
	if err != nil || live.Tenant == 0 {
		return err
	}
	access := catalog.Access{Open: live.Open, Issuers: live.Issuers}
	for _, ca := range live.Trust {
		access.Authorities = append(access.Authorities, catalog.Authority(ca.DER))
	}
	var newcomers []string
	isRevoked, err := a.mayBeRevokedSince(ctx, source, revoked)
	if err != nil {
		return err
	}
	if isRevoked {
		newcomers = append(newcomers, "the certificates that were issued since those of the name were revoked")
	}
	if access.IsZero() && newcomers == nil {
		return nil // No saved policy can admit fewer.
	}

	saved, unread := source.policy(ctx)
	if unread != nil && !backup.IsUnsound(unread) {
		return unread
	}
	newcomers = append(describeNewcomers(saved.Access, access), newcomers...)
	if saved.Tenant == live.Tenant || newcomers == nil {
		return nil
	}
	return &OtherTenantError{Name: a.name, Newcomers: newcomers, Unread: unread}
}

// mayBeRevokedSince reports whether the name's certificates may have been revoked since the saved
// keyspace began. Those that work now were issued after the last revocation, and are that
// keyspace's own only if it is younger. The time of its saved state does not tell: a tenant is
// often locked out some time before it is deleted.
func (a *applier) mayBeRevokedSince(ctx context.Context, source Source, revoked certauth.Revocations) (bool, error) {
	r, found := revoked.Find(catalog.RevokedKeyspace, a.name)
	switch {
	case !found:
		return false, nil
	case int64(r.At) >= source.hadNameAt.Unix():
		return true, nil
	case source.undated.name != a.name:
		return false, nil
	case source.undated.wasRevoked:
		return true, nil
	}

	// If the archive is of this cluster, it is older than the revocation, whatever its date says.
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	status, err := a.cluster.Survey(selection.With(ctx, selection.Set{}))
	return status.ClusterID == source.undated.cluster.String(), err
}

// readLive describes the keyspace that has the name, and returns the cluster's revocations. Its
// Tenant is 0 if the cluster does not tell tenants apart.
func (a *applier) readLive(ctx context.Context) (live ops.DescribedKeyspace, revoked certauth.Revocations, _ error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	upgrade, err := ops.ShowUpgrade.Call(ctx, a.cluster, ops.None{})
	// ErrUsage comes from a node that knows no upgrade levels. Below level 5, each restore gives a
	// keyspace another tenant id.
	if errors.Is(err, client.ErrUsage) || (err == nil && upgrade.Level < level.Version05) {
		return live, nil, nil
	} else if err != nil {
		return live, nil, err
	}

	d, err := ops.Describe.Call(ctx, a.cluster, ops.Declaration{Keyspaces: []ops.DeclaredKeyspace{{Name: a.name}}})
	if err != nil || len(d.Keyspaces) != 1 {
		return live, nil, err
	}
	revoked, err = a.cluster.Revocations(ctx)
	return d.Keyspaces[0], revoked, err
}

// describeNewcomers names the clients that present admits and former does not. A suspension is no
// part of that, since it passes.
func describeNewcomers(former, present catalog.Access) (who []string) {
	for _, c := range certauth.CompareAccess(former, present).That(certauth.Widens) {
		switch c.Subject {
		case certauth.Openness:
			who = append(who, "callers without a certificate")
		case certauth.TrustedCA:
			who = append(who, fmt.Sprintf("the clients of the CA %.8x", c.CA.Fingerprint()))
		case certauth.TrustedIssuer:
			who = append(who, "the holders of its certificates from cluster "+c.Cluster)
		}
	}
	return who
}
