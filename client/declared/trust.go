package declared

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
)

// This file plans the changes to the CAs that keyspaces trust.
//
// The order of those changes matters, because of the CAs' homes (homes.go). They are therefore
// spread over four phases of the plan (see apply.go), in this order:
//   - protecting removes the CAs that must make room for new ones;
//   - choosingHomes adds the CAs whose home the file declares, one at a time;
//   - bindingCAs adds the CAs that get their home from the order of the file, one at a time;
//   - admitting adds and removes all other CAs.

// parsed returns the certificate of ca. Parsing cannot fail, because File.declaration or StateOf
// has checked the certificate before.
func parsed(ca ops.TrustedCA) *x509.Certificate {
	cert, _ := x509.ParseCertificate(ca.DER)
	return cert
}

// nameOf returns the subject of a CA and the start of its fingerprint, for messages.
func nameOf(ca *x509.Certificate) string {
	return fmt.Sprintf("%.60q (%.8x)", ca.Subject, sha256.Sum256(ca.Raw))
}

// addWarnings adds the cluster's warnings to those about changes of access, which the user must
// confirm (Plan.Rights). A warning may advise the flag --move-clients, whose counterpart in a file
// is `home: true`. addWarnings replaces that in the text, because nodes of released versions send a
// warning only as text.
func (p *planner) addWarnings(warnings []string) {
	for _, w := range warnings {
		p.plan.Rights = append(p.plan.Rights, strings.ReplaceAll(w, "--move-clients", "`home: true`"))
	}
}

// changeTrust plans the steps that make want the keyspace's list of trusted CAs. changes is the
// difference between the current list and want. The plan adds CAs before it removes any, so that
// replacing a CA locks nobody out. A CA is removed first only where the list would otherwise exceed
// catalog.MaxAuthorities.
func (p *planner) changeTrust(want []ops.TrustedCA, current *ops.DescribedKeyspace, changes certauth.Difference) {
	if current.TrustRefusal != "" {
		p.refuse(fieldRef{current.Name, "trust"}, "trust: %s", current.TrustRefusal)
	}
	for _, ca := range want {
		isNew := slices.ContainsFunc(changes, func(c certauth.AccessChange) bool {
			return c.CA == catalog.Authority(ca.DER)
		})
		if isNew {
			p.addTrust(current.Name, ca)
		}
		if !declaresHome(ca) {
			continue
		}
		var now ops.TrustedCA
		if !isNew {
			now = current.Trust[indexOf(current.Trust, ca.DER)]
		}
		p.chooseHome(current.Name, ca, now)
	}
	p.removeUnwantedTrust(want, current, changes)
}

// removeUnwantedTrust plans to remove the CAs that are not in want. Those are the changes that
// restrict access.
func (p *planner) removeUnwantedTrust(
	want []ops.TrustedCA,
	current *ops.DescribedKeyspace,
	changes certauth.Difference,
) {
	// peakLength is the length of the list just before the late removals: the wanted CAs, and those
	// still to be removed. A CA that would take it over the limit is removed early.
	peakLength := len(want)
	for _, c := range changes.That(certauth.Restricts) {
		cert := parsed(ops.TrustedCA{DER: []byte(c.CA)})
		when := admitting
		peakLength++
		if peakLength > catalog.MaxAuthorities {
			when = protecting
		}

		// If a wanted certificate has the same subject and key, it replaces this one, and the CA's
		// clients keep their access.
		renewed := slices.ContainsFunc(want, func(ca ops.TrustedCA) bool {
			return certauth.IDOf(parsed(ca)) == certauth.IDOf(cert)
		})
		if !renewed {
			p.rights.add(current.Name, "the clients of "+nameOf(cert)+" are locked out")
		}

		p.trustBytes -= len(cert.Raw)
		p.add(
			when,
			Change{Keyspace: current.Name, Field: "trust", From: nameOf(cert), effect: c.Effect},
			func(ctx context.Context, c Target) error {
				return c.DistrustAuthorities(ctx, current.Name, sha256.Sum256(cert.Raw))
			},
		)
	}
}

// addTrust plans to trust ca in the keyspace name.
func (p *planner) addTrust(name string, ca ops.TrustedCA) {
	cert := parsed(ca)
	use, when := p.caUses[certauth.IDOf(cert)], admitting
	do := func(ctx context.Context, c Target) error { return c.TrustAuthorities(ctx, name, cert) }
	switch {
	case use.first != name:
		// The CA has its home by the time of this step.
	case use.isDeclared:
		// A plain trust would be refused if the CA is shared.
		when, do = choosingHomes, trustAndChoose(name, ca)
	case use.shared || use.chained:
		when = bindingCAs
	}
	// The Kubernetes controller makes a CA for each Keyspace resource. Only a file that comes from
	// the controller (FromResource) may use such a CA.
	if certauth.MadeByController(cert) && !p.file.FromResource {
		p.refuse(
			fieldRef{name, "trust"},
			"trust: %s belongs to a Keyspace resource, and only its controller decides where it is trusted",
			nameOf(cert),
		)
	}
	if use.first != name {
		p.rights.add(name, fmt.Sprintf("%s is shared with keyspace %s, so all of its clients can reach both",
			nameOf(cert), use.first))
	}

	p.trustBytes += len(cert.Raw)
	change := Change{Keyspace: name, Field: "trust", To: nameOf(cert), effect: certauth.Widens}
	p.add(when, change, do)
}
