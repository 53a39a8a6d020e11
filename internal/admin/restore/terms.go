package restore

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/tenant/retention"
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

// applier gives a restored keyspace its saved terms (trust, settings and revocations), with the same requests as an operator would make.
type applier struct {
	cluster Cluster
	name    string
	timeout time.Duration
	// terms stays zero for a keyspace that is to get none.
	terms backup.Terms
	// applied and withheld say what was done, and what was not and why.
	applied, withheld []string
	// warnings say what the restored trust does to the clients of other keyspaces.
	warnings []string
	// denied is the reason why access must not be widened, or nil.
	denied error
}

func (a *applier) call(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return request(ctx)
}

func (a *applier) apply(ctx context.Context, what string, request func(context.Context) error) error {
	err := a.call(ctx, request)
	if err != nil {
		a.withheld = append(a.withheld, fmt.Sprintf("%s: %v", what, err))
	} else {
		a.applied = append(a.applied, what)
	}
	return err
}

// revoke repeats the saved revocations that can concern the keyspace and that the cluster lacks. It comes before the restore, so that
// no revoked certificate reaches the data in between.
func (a *applier) revoke(ctx context.Context) error {
	var present []catalog.Revocation
	list := func(ctx context.Context) (err error) { present, err = a.cluster.Revocations(ctx); return err }
	if err := a.call(ctx, list); err != nil {
		return err
	}
	for _, r := range a.terms.Revoked {
		known := slices.ContainsFunc(present, func(p catalog.Revocation) bool {
			return p.String() == r.String() && (r.Kind != catalog.RevokedKeyspace || p.At >= r.At)
		})
		if known || !a.concerns(r) || r.Until < uint64(time.Now().Unix()) {
			continue
		}
		what := "the revocation " + r.String()
		if r.Kind == catalog.RevokedKeyspace {
			what += ", which now covers all its certificates so far: issue new ones"
		}
		if err := a.apply(ctx, what, func(ctx context.Context) error { return a.cluster.Revoke(ctx, r) }); err != nil {
			return &RevokeError{r, err}
		}
	}
	for _, r := range slices.Concat(present, a.terms.Revoked) {
		if r.Kind == catalog.RevokedKeyspace && r.Name == a.name && r.At >= uint64(a.terms.Saved.Unix()) { // as by delete --revoke
			a.denied = errors.New("the keyspace's certificates were revoked since")
		}
	}
	return nil
}

// concerns reports whether a revoked certificate might open the keyspace. A serial does not say whose it is.
func (a *applier) concerns(r catalog.Revocation) bool {
	switch r.Kind {
	case catalog.RevokedKeyspace:
		return r.Name == a.name
	case catalog.RevokedForeign:
		return len(a.terms.Access.Authorities) > 0 && !certauth.IsRecord(r)
	}
	return r.Node == wire.NoNode
}

// finish applies the rest once the keyspace is there: first what restricts or records access, and last what widens it.
func (a *applier) finish(ctx context.Context) {
	access, wishes := a.terms.Access, a.terms.Wishes
	suspend := func(ctx context.Context) error { return a.cluster.SetKeyspaceSuspended(ctx, a.name, true) }
	if access.Suspended && a.apply(ctx, "its suspension", suspend) != nil {
		a.denied = errors.New("the keyspace should be suspended, and is not")
	}
	set := func(wanted bool, name, value string) {
		if wanted { // a failure is recorded in withheld
			_ = a.apply(ctx, name+"="+value, func(ctx context.Context) error { return a.cluster.SetKeyspace(ctx, a.name, name, value) })
		}
	}
	set(wishes.AuditWrites, "audit-writes", "on")
	history, own := retention.Stored(wishes)
	set(own, "compaction", history.String())
	set(wishes.Replication > 0, "replication", fmt.Sprint(wishes.Replication))
	set(wishes.ReadReplicas > 0, "read-replicas", fmt.Sprint(wishes.ReadReplicas))
	set(len(wishes.LeaderZones) > 0, "leader-zones", strings.Join(wishes.LeaderZones, ","))
	for _, der := range access.Authorities {
		authority, err := x509.ParseCertificate([]byte(der))
		if err != nil {
			a.withheld = append(a.withheld, fmt.Sprintf("trust in the authority %.8x: %v", der.Fingerprint(), err))
			continue
		}
		a.widen(ctx, fmt.Sprintf("trust in the authority %.8x, %q", der.Fingerprint(), authority.Subject.String()),
			func(ctx context.Context) error { return a.trustAgain(ctx, authority) })
	}
	if access.Open {
		a.widen(ctx, "access without a certificate", func(ctx context.Context) error { return a.cluster.SetKeyspaceOpen(ctx, a.name, true) })
	}
}

// trustAgain restores the trust in a CA, unless that would bind a shared one. A cluster that does not know the CA does not know the
// other keyspaces either, so their clients would land in whichever is restored first.
func (a *applier) trustAgain(ctx context.Context, ca *x509.Certificate) error {
	plan, err := ops.PlanTrust.Call(ctx, a.cluster, ops.TrustRequest{Keyspace: a.name, Authority: ca.Raw})
	switch {
	case errors.Is(err, client.ErrUsage): // the nodes are older than 0.4, and have no bindings
	case err != nil:
		return err
	case !plan.Bound && slices.Contains(a.terms.Shared, catalog.Authority(ca.Raw)):
		return errors.New("other keyspaces shared it, and their clients would land in this one: restore them too, " +
			"then run 'flotilla keyspace trust' for each, first for the one whose clients name no keyspace")
	}
	if err := a.cluster.TrustAuthorities(ctx, a.name, ca); err != nil {
		return err
	}
	a.warnings = append(a.warnings, plan.Warnings...)
	return nil
}

// widen applies an item that lets clients in, unless that is denied.
func (a *applier) widen(ctx context.Context, what string, request func(context.Context) error) {
	if a.denied != nil {
		request = func(context.Context) error { return a.denied }
	}
	_ = a.apply(ctx, what, request) // a failure is recorded in withheld
}

func (a *applier) notes() (notes []string) {
	for _, what := range a.applied {
		notes = append(notes, fmt.Sprintf("given back, as saved at %s: %s", a.terms.Saved.Format(time.RFC3339), what))
	}
	for _, what := range a.withheld {
		notes = append(notes, "not given back: "+what)
	}
	return append(notes, a.warnings...)
}
