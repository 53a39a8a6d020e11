package keyspacerestore

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// RevokeError is returned if a revocation from the backup could not be repeated in the cluster.
// Nothing has been restored in that case.
type RevokeError struct {
	Revocation catalog.Revocation
	Err        error
}

// Error names the revocation and the cause.
func (e *RevokeError) Error() string {
	return fmt.Sprintf("repeat the revocation %s: %v", e.Revocation, e.Err)
}

// Unwrap returns the cause.
func (e *RevokeError) Unwrap() error { return e.Err }

// errRevokedSince means that the keyspace's certificates were revoked after its policy was saved.
var errRevokedSince = errors.New("the keyspace's certificates were revoked since")

// applier gives a restored keyspace its saved policy. The policy is what the cluster's catalog, and
// not the keyspace's data, says about the keyspace. Each part of it is a property (see package
// property):
//
//   - its suspension, which shuts out all clients;
//   - its trust in CAs, and in issuers, which are other flotilla clusters whose certificates it
//     accepts;
//   - whether it is open to clients without a certificate;
//   - each of its settings.
//
// The saved policy also has the cluster's revocations of certificates.
//
// A part may be refused, and the restore may be interrupted before it can say so. So the catalog
// first gets a record (catalog.Missing) for each property. Status reports the property as missing
// until it is set, which removes the record. A restore calls the applier in this order:
//
//  1. repeatRevocations repeats the saved revocations.
//  2. recordAllMissing records in the catalog that the rest of the policy is missing.
//  3. policyForSwap puts together what the keyspace gets with its name.
//  4. Once the data is restored, applyPolicy reports on each part. If the data was refused, the
//     restore calls removeRecords instead.
type applier struct {
	cluster Cluster
	name    string
	timeout time.Duration
	// policy is the saved policy. It stays zero if the keyspace is not to get it.
	policy backup.Terms
	// applied describes the parts of the policy that were restored. withheld describes those that
	// were not, each with the reason.
	applied, withheld []string
	// warnings are further notes, such as what the restored trust does to the clients of other
	// keyspaces.
	warnings []string
	// denied, if not nil, is the reason to skip every change that would let more clients in. For
	// example, the operator has not confirmed the saved access.
	denied error
	// unreadable is set if the keyspace should get its saved policy, but the policy cannot be read
	// from the backup.
	unreadable bool
	// recorded lists the properties that recordAllMissing tried to record as missing, and recordErr
	// is the error of that attempt.
	recorded  []catalog.Missing
	recordErr error
	// isTaken says that a keyspace had the name when the restore was confirmed. owner is its
	// group, except in a recovery.
	isTaken bool
	owner   wire.GroupID
	// provenance says whose the saved state is.
	provenance catalog.Provenance
	// level is the cluster's upgrade level.
	level level.Level
	// withName has an element for each change of access that is to come together with the name, by
	// its description: nil, or why that is left out.
	withName map[string]error
}

func (a *applier) call(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return request(ctx)
}

// apply makes a request. The argument what describes the request, and is added to a.applied on
// success, and otherwise to a.withheld.
func (a *applier) apply(ctx context.Context, what string, request func(context.Context) error) error {
	err := a.call(ctx, request)
	if err != nil {
		a.withheld = append(a.withheld, fmt.Sprintf("%s: %v", what, err))
	} else {
		a.applied = append(a.applied, what)
	}
	return err
}

// repeatRevocations repeats the saved revocations that can concern the keyspace and that the
// cluster lacks. It runs before the data is restored, so that a revoked certificate never has
// access to the data.
func (a *applier) repeatRevocations(ctx context.Context) error {
	var present []catalog.Revocation
	list := func(ctx context.Context) (err error) {
		present, err = a.cluster.Revocations(ctx)
		return err
	}
	if err := a.call(ctx, list); err != nil {
		return err
	}

	for c := range certauth.CompareRevocations(present, a.policy.Revoked) {
		r := c.Revocation
		// The effect Restricts marks a saved revocation that the cluster lacks.
		if c.Effect != certauth.Restricts || !a.concerns(r) {
			continue
		}
		err := a.apply(ctx, "the revocation "+r.String(), func(ctx context.Context) error {
			return RepeatRevocation(ctx, a.cluster, r)
		})
		if err != nil {
			return &RevokeError{r, err}
		}
	}

	var revokedAt uint64
	ofName, _ := certauth.Revocations(present).Find(catalog.RevokedKeyspace, a.name)
	for _, r := range slices.Concat(present, a.policy.Revoked) {
		if r.Kind == catalog.RevokedKeyspace && r.Name == a.name && !ofName.Corrects(r) {
			revokedAt = max(revokedAt, r.At)
		}
	}
	if revokedAt == 0 {
		return nil
	}
	a.warnings = append(a.warnings, fmt.Sprintf(
		"the certificates that were issued for %s up to %s stay revoked: give their clients new ones",
		a.name, time.Unix(int64(revokedAt), 0).UTC().Format(time.RFC3339)))
	// If the keyspace's certificates were revoked after the policy was saved, as by "delete
	// --revoke", do not restore any access.
	if revokedAt >= uint64(a.policy.Saved.Unix()) {
		a.denied = errRevokedSince
	}
	return nil
}

// RepeatRevocation makes a saved revocation again, for a restore or a recovery. The revocation of a
// keyspace covers the certificates that were issued for it up to a certain time, and
// RepeatRevocation keeps that original time.
func RepeatRevocation(ctx context.Context, c Cluster, r catalog.Revocation) error {
	if r.Kind != catalog.RevokedKeyspace {
		return c.Revoke(ctx, r)
	}
	_, err := ops.RepeatRevocation.Call(ctx, c, ops.RevocationRequest{Keyspace: r.Name, At: r.At, Until: r.Until})
	return err
}

// concerns reports whether a certificate that r revokes might give access to the keyspace. A
// certificate of another CA (RevokedForeign) might if the keyspace trusts any such CA. The
// remaining kind of revocation gives a serial number, which does not tell the keyspace. So it
// counts, unless the certificate is a node's.
func (a *applier) concerns(r catalog.Revocation) bool {
	switch r.Kind {
	case catalog.RevokedKeyspace:
		return r.Name == a.name
	case catalog.RevokedForeign:
		return len(a.policy.Access.Authorities) > 0
	}
	return r.Node == wire.NoNode
}

// policyChange restores a property, or a part of it, such as the trust in one CA.
type policyChange struct {
	// property is the property's name. value is set only for a setting.
	property, value string
	// what describes the change in the notes for the operator.
	what string
	// widens is set if the change lets more clients in.
	widens bool
	// isControllerCA says that the change restores the trust in a CA that the Kubernetes controller
	// made for a Keyspace resource.
	isControllerCA bool
	// give, which a setting lacks, adds the change to the access that a keyspace is about to get
	// with its name.
	give func(context.Context, *catalog.Access) error
}

// changes returns the changes that restore the saved properties, in the order of the table
// property.Tenant.
func (a *applier) changes() (items []policyChange) {
	saved := groupOf(a.policy)
	access := a.accessDifference()
	for _, p := range property.Tenant {
		// p.Rules says where each kind of restore takes the property from. Skip the property if a
		// restore under an unused name (FreeName) does not take it from the backup, or if it was
		// not set.
		if p.Rules[property.FreeName] != property.Saved || p.Value(&saved) == "" {
			continue
		}
		switch p.Name {
		case property.Suspension:
			items = append(items, a.accessChangesFor(p.Name, access.Of(certauth.Suspension))...)
		case property.Trust:
			// One change sets all issuers, so only the first issuer gets a policyChange.
			issuers := access.Of(certauth.TrustedIssuer)
			trust := append(access.Of(certauth.TrustedCA), issuers[:min(len(issuers), 1)]...)
			items = append(items, a.accessChangesFor(p.Name, trust)...)
		case property.Open:
			items = append(items, a.accessChangesFor(p.Name, access.Of(certauth.Openness))...)
		default:
			// Every other property is a setting.
			value := steward.SettingOf(saved.Settings, p.Name)
			items = append(items, policyChange{property: p.Name, value: value, what: p.Name + "=" + value})
		}
	}
	return items
}

// accessDifference returns how the saved access differs from that of a new keyspace.
func (a *applier) accessDifference() certauth.Difference {
	saved := a.policy.Access
	saved.Authorities = controllerCAsFirst(saved.Authorities)
	return certauth.CompareAccess(catalog.Access{}, saved)
}

// accessChangesFor returns a policyChange for each of changes, which are the part of
// accessDifference that belongs to the property name.
func (a *applier) accessChangesFor(name string, changes certauth.Difference) (items []policyChange) {
	for _, c := range changes {
		var it policyChange
		switch c.Subject {
		case certauth.Suspension:
			it.what = "its suspension"
			it.give = always(func(access *catalog.Access) { access.Suspended = true })
		case certauth.Openness:
			it.what = "access without a certificate"
			it.give = always(func(access *catalog.Access) { access.Open = true })
		case certauth.TrustedCA:
			it = a.trustChange(c.CA)
		case certauth.TrustedIssuer:
			it.what = "trust in its certificates of cluster " + c.Cluster
			it.give = always(func(access *catalog.Access) { access.Issuers = a.policy.Access.Issuers })
		}
		it.property = name
		it.widens = c.Effect == certauth.Widens
		items = append(items, it)
	}
	return items
}

// always returns a policyChange.give that needs no request.
func always(edit func(*catalog.Access)) func(context.Context, *catalog.Access) error {
	return func(_ context.Context, access *catalog.Access) error {
		edit(access)
		return nil
	}
}

// groupOf returns a catalog entry with the saved policy t, from which properties can read
// their values.
func groupOf(t backup.Terms) catalog.Group {
	return catalog.Group{Access: t.Access, Settings: t.Settings}
}

// controllerCAsFirst sorts CAs so that those which the Kubernetes controller made for a Keyspace
// resource come first, the newest in front.
//
// If a keyspace does not trust the controller's CA, the controller concludes that an operator has
// distrusted it, unless the catalog records that trust is missing. Trusting any CA removes that
// record. So the controller's CA must be the first to be trusted.
func controllerCAsFirst(all []catalog.Authority) []catalog.Authority {
	// made returns the time at which the controller made a CA, or 0 for any other CA.
	made := func(der catalog.Authority) int64 {
		if ca, err := x509.ParseCertificate([]byte(der)); err == nil && certauth.MadeByController(ca) {
			return ca.NotBefore.Unix()
		}
		return 0
	}
	return slices.SortedStableFunc(slices.Values(all), func(a, b catalog.Authority) int {
		return cmp.Compare(made(b), made(a))
	})
}

// trustChange returns the change that restores the trust in one CA. If the CA cannot be parsed, the
// change fails with that error.
func (a *applier) trustChange(der catalog.Authority) policyChange {
	it := policyChange{what: fmt.Sprintf("trust in the CA %.8x", der.Fingerprint())}
	authority, err := x509.ParseCertificate([]byte(der))
	if err != nil {
		it.give = func(context.Context, *catalog.Access) error { return err }
		return it
	}
	it.what += fmt.Sprintf(", %q", authority.Subject.String())
	it.isControllerCA = certauth.MadeByController(authority)
	it.give = func(ctx context.Context, access *catalog.Access) error {
		err := a.prepareTrust(ctx, authority)
		if err == nil {
			access.Authorities = append(access.Authorities, der)
		}
		return err
	}
	return it
}

// recordAllMissing records every property that is to be restored as missing, before the data
// arrives. If the restore is interrupted, status then reports them.
func (a *applier) recordAllMissing(ctx context.Context) {
	var missing []catalog.Missing
	// property.Terms stands for the whole policy.
	if a.unreadable {
		missing = append(missing, catalog.Missing{Name: property.Terms})
	}
	for _, it := range a.changes() {
		if a.shouldRecord(it) {
			missing = catalog.WithMissing(missing, catalog.Missing{Name: it.property, Value: it.value})
		}
	}
	a.recorded = missing
	if len(missing) > 0 {
		a.recordErr = a.replaceRecords(ctx, missing)
	}
}

// shouldRecord reports whether the property of a change is recorded as missing until it is
// restored.
func (a *applier) shouldRecord(it policyChange) bool {
	forbidden := it.widens && a.denied != nil
	if !forbidden {
		return true
	}
	// The CA of a Keyspace resource is recorded all the same, unless the keyspace's certificates
	// were revoked. Without the record, the controller would conclude that an operator has
	// distrusted its CA, and would end the resource's certificates permanently.
	return it.isControllerCA && a.denied != errRevokedSince
}

// replaceRecords replaces the catalog's records for a.recorded with missing. The request's field
// Back names the properties whose records are removed.
func (a *applier) replaceRecords(ctx context.Context, missing []catalog.Missing) error {
	q := ops.MissingRequest{Keyspace: a.name, Missing: missing}
	for _, m := range a.recorded {
		q.Back = append(q.Back, m.Name)
	}
	return a.call(ctx, func(ctx context.Context) error {
		_, err := ops.NoteMissing.Call(ctx, a.cluster, q)
		return err
	})
}

// removeRecords removes the records that recordAllMissing has made. It is called if the cluster has
// refused the data.
func (a *applier) removeRecords(ctx context.Context) {
	if len(a.recorded) > 0 && a.recordErr == nil {
		// A failure is harmless: status hides the records while no keyspace has the name.
		_ = a.replaceRecords(ctx, nil)
	}
}

// applyPolicy is called once the keyspace exists, and has got its policy with its name. It reports
// on the access, and repeats the settings to learn which of them the nodes cannot meet. Setting a
// property removes its record, so only the failed ones stay missing.
func (a *applier) applyPolicy(ctx context.Context) {
	failed := map[string]bool{property.Terms: a.unreadable}
	for _, it := range a.changes() {
		err := a.apply(ctx, it.what, func(ctx context.Context) error {
			if it.give != nil {
				return a.withName[it.what]
			}
			return a.cluster.SetKeyspace(ctx, a.name, it.property, it.value)
		})
		if err != nil {
			failed[it.property] = true
		}
	}

	missing := slices.DeleteFunc(slices.Clone(a.recorded), func(m catalog.Missing) bool {
		return !failed[m.Name]
	})
	if len(missing) == 0 {
		return
	}
	// Record the failures again, because trusting one CA removes the record for all CAs. Warn only
	// if recordAllMissing has failed to write its records too.
	if err := a.replaceRecords(ctx, missing); err != nil && a.recordErr != nil {
		a.warnings = append(a.warnings, fmt.Sprintf("status will not remind you of what was not restored: %v", err))
	}
}

// prepareTrust is called before the trust in a CA is restored. If several keyspaces shared the CA
// and the cluster does not know it yet, the clients of all of them would land in whichever keyspace
// is restored first. In that case prepareTrust restores the CA's saved routes. Routes are records
// that keep the clients of the other keyspaces out. They have the form of revocations, but revoke
// nothing.
func (a *applier) prepareTrust(ctx context.Context, ca *x509.Certificate) error {
	q := ops.TrustRequest{Keyspace: a.name, Authority: ca.Raw, Free: true}
	plan, err := ops.PlanTrust.Call(ctx, a.cluster, q)
	switch der := catalog.Authority(ca.Raw); {
	case err != nil:
		return err
	case plan.Bound || !slices.Contains(a.policy.Shared, der):
		// The cluster knows the CA already, or no other keyspace shared it. No routes are needed.
	case len(a.policy.Routes[der]) == 0:
		// No routes are saved for a CA that hundreds of keyspaces shared.
		return errors.New(
			"too many other keyspaces shared it, and their clients would land in this one: restore them too, " +
				"then run 'flotilla keyspace trust' for each, first for the one whose clients name no keyspace",
		)
	default:
		for _, r := range a.policy.Routes[der] {
			if err := a.cluster.Revoke(ctx, r); err != nil {
				return fmt.Errorf("keep out the clients of the other keyspaces that shared it: %w", err)
			}
		}
	}

	a.warnings = append(a.warnings, plan.Warnings...)
	return nil
}

// notes returns the lines that tell the operator what was restored and what was not.
func (a *applier) notes() (notes []string) {
	for _, what := range a.applied {
		notes = append(notes, fmt.Sprintf("also restored, as saved at %s: %s",
			a.policy.Saved.Format(time.RFC3339), what))
	}
	for _, what := range a.withheld {
		notes = append(notes, "not restored: "+what)
	}
	return append(notes, a.warnings...)
}
