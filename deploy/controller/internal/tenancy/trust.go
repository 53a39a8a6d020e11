package tenancy

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
)

// This file decides which CAs the keyspaces of one Keyspace resource trust. A resource has a main
// keyspace, and may have further ones, its shards. There are two kinds of CA:
//
//   - The resource's own CA is made by the controller, and signs the client certificates in the
//     resource's Secrets (loadCA, syncCA).
//   - The tenant's CAs are those listed in spec.trust (syncTenantCAs).
//
// The controller keeps the resource's own CA, with its key, in the resource's record (record.go).
// If the operator distrusts that CA or revokes the keyspace's certificates, for example after a
// leak, loadCA erases the key, and syncCA makes a new CA.

// loadCA loads the resource's CA from the record into p.ca, if that CA is still good. Otherwise it
// leaves p.ca nil, and syncCA makes a new one.
//
// A CA that has lost the trust of the main keyspace is never trusted again, because the operator
// may have distrusted it after a leak. But while that keyspace is missing or being restored, the CA
// stays, and its clients keep their certificates.
func (p *reconciliation) loadCA() error {
	// granted has the claims on the keyspaces for which clients may have certificates. main is the
	// one on the main keyspace, or nil.
	granted, main := p.record.grantedClaims()
	if main == nil || p.record.CA == "" {
		return nil
	}

	ca, err := p.record.parseCA()
	if err != nil {
		// The record has no usable key, for example because an earlier call has erased it.
		p.pruneEarlierCAs(main)
		return nil
	}

	// A revocation is an operator's order that ends all certificates of a keyspace. RevokedAt is
	// the time of the last one before the CA was made.
	revokedAt := lastRevoked(p.observed.revoked, granted)
	actual, exists := p.state.Keyspaces[main.Keyspace]
	switch {
	case exists && !p.trusts(main, ca):
		if actual.TrustMissing {
			// The keyspace was restored without its CAs. Nobody has distrusted the CA, so keep it
			// and wait.
			return refuse(
				reasonKeyspaceMissing,
				"a restore has not given keyspace %s its CAs back yet. If it was interrupted or not confirmed, the operator can "+
					"run `flotilla keyspace set-aside %[1]s` and repeat `flotilla keyspace restore %[1]s --yes`, "+
					"or end the old certificates with `flotilla keyspace distrust %[1]s all`",
				main.Keyspace,
			)
		}
		p.dropUntrustedCA(main, ca, revokedAt)
		return nil
	case revokedAt <= p.record.RevokedAt:
		// There has been no revocation since the CA was made, so the CA is still good.
		p.ca = ca
	case exists:
		// The keyspace's certificates were revoked after the CA was made.
		p.eraseKeyOf(ca)
	}
	p.pruneEarlierCAs(main)
	return nil
}

// dropUntrustedCA gives up the record's CA, which the main keyspace does not trust. Either the CA
// was distrusted, or the keyspace was replaced by another of the same name. revokedAt is the time
// of the last revocation.
func (p *reconciliation) dropUntrustedCA(main *claim, ca *keyPair, revokedAt uint64) {
	// A pending claim has the resource's right to the keyspace checked again.
	main.Phase = pending
	later := p.unrevokedCAs(main, ca.cert.NotBefore, revokedAt)
	if len(later) > 0 {
		// The keyspace trusts newer CAs of a controller. So the record was restored from a backup,
		// and the controller had replaced its CA after that backup. Clients have certificates of
		// those newer CAs, so they stay trusted.
		p.record.CA = ""
		p.record.Earlier = later
		return
	}
	p.eraseKeyOf(ca)
	p.pruneEarlierCAs(main)
}

// eraseKeyOf leaves only the CA's certificate in the record, so that no restore can bring the CA
// back into use.
func (p *reconciliation) eraseKeyOf(ca *keyPair) { p.record.CA = string(certPEM(ca.cert)) }

// pruneEarlierCAs updates record.Earlier, which lists CAs whose keys are lost, but whose
// certificates clients still use. It forgets them all if the resource's CA is being replaced.
// Otherwise it forgets those that the main keyspace has distrusted.
func (p *reconciliation) pruneEarlierCAs(main *claim) {
	actual, exists := p.state.Keyspaces[main.Keyspace]
	p.record.Earlier = slices.DeleteFunc(p.record.Earlier, func(earlier string) bool {
		if p.ca == nil {
			return true
		}
		isEarlier := func(t *x509.Certificate) bool { return fingerprint(t) == earlier }
		return exists && !slices.ContainsFunc(actual.Trust, isEarlier)
	})
}

// unrevokedCAs returns the fingerprints of the CAs that the main keyspace trusts, and that a
// controller has made. It leaves out each CA whose NotBefore is not later than the argument after,
// and each that was not made later than the revocation at revokedAt.
func (p *reconciliation) unrevokedCAs(main *claim, after time.Time, revokedAt uint64) (fingerprints []string) {
	for _, ca := range p.state.Keyspaces[main.Keyspace].Trust {
		// A certificate is backdated, so it was made at NotBefore plus backdate. revokedAt is in
		// Unix seconds.
		if certauth.MadeByController(ca) &&
			ca.NotBefore.After(after) &&
			int64(revokedAt) < ca.NotBefore.Add(backdate).Unix() {
			fingerprints = append(fingerprints, fingerprint(ca))
		}
	}
	return fingerprints
}

// readLastRevoked returns the time of the last revocation in any of the claimed keyspaces, or 0. It
// asks the cluster, rather than using the result of the last poll. That result may lack a recent
// revocation, and has none for a keyspace that was missing at the time.
func (p *reconciliation) readLastRevoked(ctx context.Context, claims []*claim) (uint64, error) {
	revoked, err := p.observed.client.RevocationsInUse(ctx, usageOf(claims).keyspaces...)
	return lastRevoked(revoked, claims), err
}

// trusts reports whether the keyspace of c trusts a certificate with the key of ca.
func (p *reconciliation) trusts(c *claim, ca *keyPair) bool {
	return slices.ContainsFunc(p.state.Keyspaces[c.Keyspace].Trust, ca.hasKeyOf)
}

// syncCA makes the resource's active keyspaces trust its CA. It first creates that CA, or extends
// its validity, if necessary. It also makes them distrust the CAs that this one replaces
// (record.supersedes).
func (p *reconciliation) syncCA(ctx context.Context) (err error) {
	claims := p.record.active()
	revokedAt := p.record.RevokedAt
	replaced := p.ca == nil && p.record.CA != ""
	if p.ca == nil {
		revokedAt, err = p.readLastRevoked(ctx, p.record.Claims)
		// Do not go on without revokedAt. With too early a value, loadCA would take an old
		// revocation for a new one, and replace the new CA too.
		if err != nil {
			return err
		}
		p.ca, err = newCA(claims[0].Keyspace, time.Now())
	} else if time.Until(p.ca.cert.NotAfter) < maxValidity+day {
		// A client certificate could soon outlast the CA, so extend the CA, with the same key.
		p.ca, err = certifyCA(claims[0].Keyspace, p.ca.key, time.Now())
	}
	if err != nil {
		return err
	}

	for _, c := range claims {
		if err := p.changeTrust(ctx, c, p.record.supersedes, p.ca.cert); err != nil {
			return err
		}
	}

	p.record.CA = string(certPEM(p.ca.cert)) + string(p.ca.keyPEM())
	p.record.RevokedAt = revokedAt
	if replaced {
		p.event(corev1.EventTypeWarning, "CAReplaced", "the keyspace's CA was revoked or no longer trusted: clients must load the new Secrets")
	}
	return nil
}

// syncTenantCAs makes the active keyspaces trust the CAs in spec.trust, and distrust those that
// were taken out of it. CAs that the operator has trusted by hand stay.
func (p *reconciliation) syncTenantCAs(ctx context.Context) (firstErr error) {
	var cas []*x509.Certificate
	var wanted []string
	for i, entry := range p.resource.Spec.Trust {
		bundle, _, err := pki.ParseAuthorities([]byte(entry.PEM))
		if err != nil {
			firstErr = cmp.Or(firstErr, refuse(reasonInvalid, "spec.trust[%d]: %v", i, err))
		}
		for _, ca := range bundle {
			if err := p.admitCA(ctx, ca); err != nil {
				firstErr = cmp.Or(firstErr, err)
			} else if !slices.Contains(wanted, fingerprint(ca)) {
				cas = append(cas, ca)
				wanted = append(wanted, fingerprint(ca))
			}
		}
	}

	// Record the CAs before they are trusted. Only a recorded CA is distrusted again when the spec
	// drops it.
	p.record.Trust = union(p.record.Trust, wanted)
	if err := p.saveRecord(ctx); err != nil {
		return err
	}

	// A recorded CA is obsolete, unless changeTrust finds it among the wanted ones. But a mistake
	// in spec.trust (firstErr) must not lock clients out. Until it is fixed, a CA is obsolete only
	// if the operator's limits for the namespace no longer allow it.
	obsolete := func(ca *x509.Certificate) bool {
		return slices.Contains(p.record.Trust, fingerprint(ca)) &&
			(firstErr == nil || !slices.Contains(p.namespaceLimits().trust, fingerprint(ca)))
	}
	for _, c := range p.record.active() {
		if err := p.changeTrust(ctx, c, obsolete, cas...); err != nil {
			return err
		}
	}
	// The obsolete CAs are distrusted, so record only the wanted ones. union sorts them.
	if firstErr == nil {
		p.record.Trust = union(wanted)
	}
	return firstErr
}

// admitCA returns an error unless the resource may trust ca.
//
// A client that names no keyspace is sent to the first keyspace that has trusted its CA, or that
// CA's parent (server/etcd/DESIGN.md#routing-of-clients). A CA's certificate is public, so a tenant
// could list another tenant's CA, and receive that tenant's clients. Therefore the operator must
// allow each CA for the namespace.
func (p *reconciliation) admitCA(ctx context.Context, ca *x509.Certificate) error {
	if certauth.MadeByController(ca) {
		return refuse(reasonNotAllowed, "spec.trust: %.100q is the CA of a Keyspace resource, and cannot be shared",
			ca.Subject)
	}
	if !slices.Contains(p.namespaceLimits().trust, fingerprint(ca)) {
		return refuse(
			reasonNotAllowed,
			"spec.trust: to allow the CA %.100q, the operator must add %s to `trust` in the limits of this namespace",
			ca.Subject,
			fingerprint(ca),
		)
	}

	claims := p.record.active()
	// A CA that one of the resource's keyspaces trusts already needs no further check. For any
	// other, ask the cluster whether trusting it would take clients from another keyspace.
	isSame := func(t *x509.Certificate) bool { return certauth.IDOf(t) == certauth.IDOf(ca) }
	for _, c := range claims {
		if slices.ContainsFunc(p.state.Keyspaces[c.Keyspace].Trust, isSame) {
			return nil
		}
	}

	plan, err := ops.PlanTrust.Call(ctx, p.observed.client, ops.TrustRequest{
		Keyspace:  claims[0].Keyspace,
		Authority: ca.Raw,
	})
	// Any warning counts as such a conflict. Its text names other tenants, so it is not passed on.
	if err == nil && len(plan.Warnings) > 0 {
		return refuse(
			reasonNotAllowed,
			"spec.trust: the clients of %.100q belong to another keyspace: the operator can share or move them with "+
				"`flotilla keyspace trust %s`",
			ca.Subject,
			claims[0].Keyspace,
		)
	}
	return err
}

// changeTrust makes the keyspace of c trust the wanted CAs. It distrusts each other CA for which
// obsolete returns true. It adds and removes single CAs, because writing back a complete list could
// bring back a CA that the operator has just distrusted.
func (p *reconciliation) changeTrust(
	ctx context.Context,
	c *claim,
	obsolete func(*x509.Certificate) bool,
	wanted ...*x509.Certificate,
) error {
	trusted := p.state.Keyspaces[c.Keyspace].Trust
	add := slices.DeleteFunc(slices.Clone(wanted), func(ca *x509.Certificate) bool {
		return slices.ContainsFunc(trusted, ca.Equal)
	})
	var remove [][sha256.Size]byte
	for _, ca := range trusted {
		if obsolete(ca) && !slices.ContainsFunc(wanted, ca.Equal) {
			remove = append(remove, sha256.Sum256(ca.Raw))
		}
	}

	// Adding comes first, so that the clients of a renewed CA stay connected. If the cluster refuses
	// the addition, the removal must still happen.
	var addErr error
	if len(add) > 0 {
		addErr = p.observed.client.TrustAuthorities(ctx, c.Keyspace, add...)
		if addErr == nil {
			p.logWrite(ctx, trustChanged, c.Keyspace)
		} else if errors.Is(addErr, client.ErrPrecondition) {
			// The cluster's text may name other tenants, so it is not passed on.
			addErr = refuse(reasonNotAllowed, "the cluster has refused a CA, whose clients may belong to another keyspace: "+
				"the operator can see why with `flotilla keyspace trust %s FILE --dry-run`", c.Keyspace)
		} else if !errors.Is(addErr, client.ErrUsage) {
			return addErr
		}
	}
	if len(remove) > 0 {
		if err := p.observed.client.DistrustAuthorities(ctx, c.Keyspace, remove...); err != nil {
			return err
		}
		p.logWrite(ctx, trustChanged, c.Keyspace)
	}
	return addErr
}
