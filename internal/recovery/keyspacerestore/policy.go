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
	"flotilla/catalog/steward"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/property"
	"flotilla/internal/tenant/certauth"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// RevokeError says that the cluster has not taken a saved revocation. Nothing was restored then.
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

var errRevokedSince = errors.New("the keyspace's certificates were revoked since")

// applier gives a restored keyspace its saved policy (trust, settings and revocations), with the
// same requests as an operator would make. Each part of the policy, such as the suspension or one
// setting, is a property (see package property).
//
// A restore can be interrupted between the data and the policy. So the catalog first gets a record
// (catalog.Missing) for each property. Status reports the property as missing until it is set,
// which removes the record. A restore calls the applier in this order:
//
//  1. revoke repeats the saved revocations.
//  2. announce records in the catalog that the rest of the policy is missing.
//  3. Once the data is restored, finish applies the rest. If the data was refused, withdraw removes
//     the records instead.
type applier struct {
	cluster Cluster
	name    string
	timeout time.Duration
	// policy is the saved policy. It stays zero if the keyspace is not to get it.
	policy backup.Terms
	// applied and withheld say what was done, and what was not and why.
	applied, withheld []string
	// warnings are further notes, such as what the restored trust does to the clients of other
	// keyspaces.
	warnings []string
	// denied is the reason why no request may let more clients in, or nil.
	denied error
	// unreadable says that the keyspace should get its saved policy, but that cannot be read.
	unreadable bool
	// announced lists the properties that announce tried to record as missing, and recordErr is the
	// error of that attempt.
	announced []catalog.Missing
	recordErr error
}

func (a *applier) call(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return request(ctx)
}

// apply makes a request, and lists what as applied or as withheld.
func (a *applier) apply(ctx context.Context, what string, request func(context.Context) error) error {
	err := a.call(ctx, request)
	if err != nil {
		a.withheld = append(a.withheld, fmt.Sprintf("%s: %v", what, err))
	} else {
		a.applied = append(a.applied, what)
	}
	return err
}

// revoke repeats the saved revocations that can concern the keyspace and that the cluster lacks. It
// comes before the restore, so that no revoked certificate reaches the data in between.
func (a *applier) revoke(ctx context.Context) error {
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
			warnings, err := RepeatRevocation(ctx, a.cluster, r)
			a.warnings = append(a.warnings, warnings...)
			return err
		})
		if err != nil {
			return &RevokeError{r, err}
		}
	}

	for _, r := range slices.Concat(present, a.policy.Revoked) {
		// If the keyspace's certificates were revoked after the save, as by "delete --revoke", let
		// nobody in.
		if r.Kind == catalog.RevokedKeyspace && r.Name == a.name && r.At >= uint64(a.policy.Saved.Unix()) {
			a.denied = errRevokedSince
		}
	}
	return nil
}

// RepeatRevocation makes a saved revocation again, for a restore or a recovery. The revocation of a
// keyspace keeps its original time, which decides which certificates it covers. Nodes that are too
// old for that revoke all its certificates so far, and the operator gets a warning.
func RepeatRevocation(ctx context.Context, c Cluster, r catalog.Revocation) (warnings []string, _ error) {
	if r.Kind != catalog.RevokedKeyspace {
		return nil, c.Revoke(ctx, r)
	}
	_, err := ops.RepeatRevocation.Call(ctx, c, ops.RevocationRequest{Keyspace: r.Name, At: r.At, Until: r.Until})
	if !errors.Is(err, client.ErrUsage) {
		return nil, err
	}

	if err := c.Revoke(ctx, r); err != nil {
		return nil, err
	}
	return []string{
		"the nodes are too old to keep the time of " + r.String() +
			", so it covers all its certificates so far: issue new ones",
	}, nil
}

// concerns reports whether a revoked certificate might give access to the keyspace. A serial number
// does not say which keyspace it belongs to, so it counts unless it is a node's.
func (a *applier) concerns(r catalog.Revocation) bool {
	switch r.Kind {
	case catalog.RevokedKeyspace:
		return r.Name == a.name
	case catalog.RevokedForeign:
		return len(a.policy.Access.Authorities) > 0
	}
	return r.Node == wire.NoNode
}

// item is one request that gives back a property, or a part of it.
type item struct {
	property, value string
	// what describes it in the result.
	what string
	// widens says that it lets clients in.
	widens bool
	// ofResource says that the item restores the trust in a CA that the Kubernetes controller made
	// for a Keyspace resource.
	ofResource bool
	request    func(context.Context) error
}

// items returns the requests that restore the saved properties, in the order of property.Tenant.
func (a *applier) items() (items []item) {
	saved := groupOf(a.policy)
	access := a.accessChanges()
	for _, p := range property.Tenant {
		// Skip a property that a restore under an unused name does not take from the backup, or
		// that was not set.
		if p.Rules[property.FreeName] != property.Saved || p.Value(&saved) == "" {
			continue
		}
		switch p.Name {
		case property.Suspension:
			items = append(items, a.accessItems(p.Name, access.Of(certauth.Suspension))...)
		case property.Trust:
			// One request sets all issuers, so the first stands for them.
			issuers := access.Of(certauth.TrustedIssuer)
			trust := append(access.Of(certauth.TrustedCA), issuers[:min(len(issuers), 1)]...)
			items = append(items, a.accessItems(p.Name, trust)...)
		case property.Open:
			items = append(items, a.accessItems(p.Name, access.Of(certauth.Openness))...)
		default:
			value := steward.SettingOf(saved.Wishes, p.Name)
			set := func(ctx context.Context) error {
				return a.cluster.SetKeyspace(ctx, a.name, p.Name, value)
			}
			items = append(items, item{property: p.Name, value: value, what: p.Name + "=" + value, request: set})
		}
	}
	return items
}

// accessChanges returns the changes that give a new keyspace the saved access.
func (a *applier) accessChanges() certauth.Difference {
	saved := a.policy.Access
	saved.Authorities = controllersFirst(saved.Authorities)
	return certauth.CompareAccess(catalog.Access{}, saved)
}

// accessItems returns the requests that make some of accessChanges, which belong to the
// property name.
func (a *applier) accessItems(name string, changes certauth.Difference) (items []item) {
	for _, c := range changes {
		var it item
		switch c.Subject {
		case certauth.Suspension:
			it.what = "its suspension"
			it.request = func(ctx context.Context) error { return a.cluster.SetKeyspaceSuspended(ctx, a.name, true) }
		case certauth.Openness:
			it.what = "access without a certificate"
			it.request = func(ctx context.Context) error { return a.cluster.SetKeyspaceOpen(ctx, a.name, true) }
		case certauth.TrustedCA:
			it = a.trustItem(c.CA)
		case certauth.TrustedIssuer:
			it.what = "trust in its certificates of cluster " + c.Cluster
			it.request = func(ctx context.Context) error {
				q := ops.IssuersRequest{Keyspace: a.name, Issuers: a.policy.Access.Issuers}
				_, err := ops.SetIssuers.Call(ctx, a.cluster, q)
				return err
			}
		}
		it.property = name
		it.widens = c.Effect == certauth.Widens
		items = append(items, it)
	}
	return items
}

func groupOf(t backup.Terms) catalog.Group {
	return catalog.Group{Access: t.Access, Wishes: t.Wishes}
}

// controllersFirst sorts CAs so that the newest one that the Kubernetes controller made for a
// Keyspace resource comes first. The controller takes the absence of its CA for an operator's
// distrust, unless the catalog records that trust is missing. Trusting any CA removes that record,
// so the controller's CA must be the first to be trusted.
func controllersFirst(all []catalog.Authority) []catalog.Authority {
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

// trustItem returns the request that restores the trust in one CA.
func (a *applier) trustItem(der catalog.Authority) item {
	it := item{what: fmt.Sprintf("trust in the CA %.8x", der.Fingerprint())}
	authority, err := x509.ParseCertificate([]byte(der))
	it.request = func(context.Context) error { return err }
	if err == nil {
		it.what += fmt.Sprintf(", %q", authority.Subject.String())
		it.ofResource = certauth.MadeByController(authority)
		it.request = func(ctx context.Context) error { return a.trustAgain(ctx, authority) }
	}
	return it
}

// announce records every property that is to be restored as missing, before the data arrives. If
// the restore is interrupted, status then reports them.
func (a *applier) announce(ctx context.Context) {
	var missing []catalog.Missing
	if a.unreadable {
		missing = append(missing, catalog.Missing{Name: property.Terms})
	}
	for _, it := range a.items() {
		// An item that lets clients in is not recorded if that is denied. The exception is the CA
		// of a Keyspace resource, unless the keyspace's certificates were revoked. Without the
		// record, the controller would conclude that an operator has distrusted its CA, and end the
		// resource's certificates permanently.
		if !it.widens || a.denied == nil || it.ofResource && a.denied != errRevokedSince {
			missing = catalog.WithMissing(missing, catalog.Missing{Name: it.property, Value: it.value})
		}
	}
	a.announced = missing
	if len(missing) > 0 {
		a.recordErr = a.record(ctx, missing)
	}
}

// record removes the records that announce has made (the request's Back), and adds those in
// missing.
func (a *applier) record(ctx context.Context, missing []catalog.Missing) error {
	q := ops.MissingRequest{Keyspace: a.name, Missing: missing}
	for _, m := range a.announced {
		q.Back = append(q.Back, m.Name)
	}
	return a.call(ctx, func(ctx context.Context) error {
		_, err := ops.NoteMissing.Call(ctx, a.cluster, q)
		return err
	})
}

// withdraw takes back what announce has recorded, after the cluster has refused the data.
func (a *applier) withdraw(ctx context.Context) {
	if len(a.announced) > 0 && a.recordErr == nil {
		_ = a.record(ctx, nil) // Status shows leftover records only while a keyspace has the name.
	}
}

// finish restores the properties once the keyspace exists. Setting a property removes its record,
// so only the failed ones stay missing.
func (a *applier) finish(ctx context.Context) {
	a.restoreTenantID(ctx)
	failed := map[string]bool{property.Terms: a.unreadable}
	for _, it := range a.items() {
		if it.widens && a.denied != nil {
			it.request = func(context.Context) error { return a.denied }
		}
		if a.apply(ctx, it.what, it.request) == nil {
			continue
		}
		failed[it.property] = true
		if it.property == property.Suspension {
			a.denied = errors.New("the keyspace should be suspended, and is not")
		}
	}

	missing := slices.DeleteFunc(slices.Clone(a.announced), func(m catalog.Missing) bool {
		return !failed[m.Name]
	})
	if len(missing) == 0 {
		return
	}
	// Record the failures again, because trusting one CA removes the record for all CAs.
	if err := a.record(ctx, missing); err != nil && a.recordErr != nil {
		a.warnings = append(a.warnings, fmt.Sprintf("status will not remind you of what was not restored: %v", err))
	}
}

// restoreTenantID gives the keyspace its saved tenant id, by which the links of other clusters
// recognize it. If the request fails, as it does below upgrade level 5, those links take the
// keyspace for a different one and report that.
func (a *applier) restoreTenantID(ctx context.Context) {
	if q := (ops.TenantRequest{Keyspace: a.name, Tenant: a.policy.Tenant}); q.Tenant != 0 {
		_ = a.call(ctx, func(ctx context.Context) error {
			_, err := ops.SetTenant.Call(ctx, a.cluster, q)
			return err
		})
	}
}

// trustAgain restores the trust in a CA. If several keyspaces shared the CA and the cluster does
// not know it yet, the clients of all of them would land in whichever keyspace is restored first.
// In that case the CA's saved routes are restored before the trust. Routes are records that keep
// the clients of the other keyspaces out. They have the form of revocations, but revoke nothing.
func (a *applier) trustAgain(ctx context.Context, ca *x509.Certificate) error {
	plan, err := ops.PlanTrust.Call(ctx, a.cluster, ops.TrustRequest{Keyspace: a.name, Authority: ca.Raw})
	switch der := catalog.Authority(ca.Raw); {
	case errors.Is(err, client.ErrUsage):
		// Nodes older than 0.4 do not bind a CA to a keyspace, and need no routes.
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

	if err := a.cluster.TrustAuthorities(ctx, a.name, ca); err != nil {
		return err
	}
	a.warnings = append(a.warnings, plan.Warnings...)
	return nil
}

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
