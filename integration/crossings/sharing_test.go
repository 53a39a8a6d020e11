//go:build integration

package crossings

import (
	"slices"

	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/inside"
)

// needsChoice reports whether k may trust the CA only once an operator has chosen its home.
func (w *crossing) needsChoice(k *tenant, ca int) bool {
	unchosen := certauth.SharingIn(w.view()).Unchosen(k.name, w.cas[ca].Certificate)
	return certauth.Refusal(k.name, unchosen) != ""
}

// shareWithoutChoice checks that the operator cannot make k trust the CA. It then adds that trust
// as a standby does, because clusters have such trust, and must keep routing its clients.
func (w *crossing) shareWithoutChoice(k *tenant, ca int) {
	hasRival := slices.ContainsFunc(w.tenants, func(other *tenant) bool {
		return other != k && (other.trusts[ca] || other.name == w.homes[ca])
	})
	err := w.operator().TrustAuthorities(w.ctx(), k.name, w.cas[ca].Certificate)
	if !hasRival || outcomeOf(err) != declined {
		w.failf("%s trusts CA %d: %v; another keyspace has its clients: %t", k.name, ca, err, hasRival)
	}
	admin := inside.Admin(w.cluster.Node(w.in(up)[0]).Host)
	w.must(admin.CopyTrust(w.ctx(), k.name, w.cas[ca].Certificate))
}
