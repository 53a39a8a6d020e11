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
// The order of those changes matters. The first keyspace to trust a CA becomes its "home": it gets
// the CA's clients that name no keyspace (server/etcd/DESIGN.md#routing-of-clients). So if a file
// lets both shop and billing trust a new CA, the file must decide which is first, and not a race
// between concurrent steps. The changes are therefore spread over three phases of the plan (see
// apply.go), in this order:
//   - protecting removes the CAs that must make room for new ones;
//   - bindingCAs adds the CAs whose home must be decided, one at a time;
//   - admitting adds and removes all other CAs.

// caUse says how the keyspaces of a file use one CA.
type caUse struct {
	// home is the keyspace that is to trust the CA first. If the file declares a home for the CA,
	// it is that keyspace, and homeDeclared is set. Otherwise it is the first keyspace in the file
	// that trusts the CA.
	home         string
	homeDeclared bool
	// shared says that several keyspaces trust the CA. chained says that the file also has the CA
	// that has signed this one, or one that this one has signed.
	shared, chained bool
}

type caUses map[certauth.ID]*caUse

// parsed returns the certificate of ca. Parsing cannot fail, because File.declaration or StateOf
// has checked the certificate before.
func parsed(ca ops.TrustedCA) *x509.Certificate {
	cert, _ := x509.ParseCertificate(ca.DER)
	return cert
}

// findCAUses fills p.caUses, and refuses a file that declares two homes for a CA.
func (p *planner) findCAUses(q *ops.Declaration) {
	p.caUses = caUses{}
	parents := map[certauth.ID]certauth.ID{}
	for _, k := range q.Keyspaces {
		for _, ca := range k.Trust {
			cert := parsed(ca)
			id := certauth.IDOf(cert)
			if p.caUses[id] == nil {
				p.caUses[id], parents[id] = &caUse{home: k.Name}, certauth.IssuerOf(cert)
			}
			use := p.caUses[id]
			homeIsElsewhere := use.home != k.Name
			if homeIsElsewhere {
				use.shared = true
			}
			if !ca.Home {
				continue
			}
			if homeIsElsewhere && use.homeDeclared {
				p.refuse(fieldRef{k.Name, "trust"}, "keyspace %s is already the home of %s, and a CA has only one",
					use.home, nameOf(cert))
				continue
			}
			use.home, use.homeDeclared = k.Name, true
		}
	}

	for id, parent := range parents {
		if parent != id && p.caUses[parent] != nil {
			p.caUses[id].chained, p.caUses[parent].chained = true, true
		}
	}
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
			p.addTrust(current.Name, parsed(ca))
		}
		if !ca.Home {
			continue
		}
		isHomeAlready := !isNew && current.Trust[indexOf(current.Trust, ca.DER)].Home
		if !isHomeAlready {
			p.makeHome(current.Name, ca)
		}
	}
	p.removeUnwantedTrust(want, current, changes)
}

// makeHome plans to send the clients of ca to the keyspace name.
func (p *planner) makeHome(name string, ca ops.TrustedCA) {
	change := Change{Keyspace: name, Field: "home", To: nameOf(parsed(ca))}
	p.add(bindingCAs, change, func(ctx context.Context, c Target) error {
		_, err := ops.MoveClients.Call(ctx, c, ops.TrustRequest{Keyspace: name, Authority: ca.DER})
		return err
	})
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

// addTrust plans to trust cert in the keyspace name. If the keyspace is to be the CA's home, and
// the order of steps could change that, its step goes into the earlier phase bindingCAs.
func (p *planner) addTrust(name string, cert *x509.Certificate) {
	use, when := p.caUses[certauth.IDOf(cert)], admitting
	if use.home == name && (use.shared || use.chained || use.homeDeclared) {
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
	if use.home != name {
		p.rights.add(name, fmt.Sprintf("%s is shared with keyspace %s, so all of its clients can reach both",
			nameOf(cert), use.home))
	}

	p.trustBytes += len(cert.Raw)
	change := Change{Keyspace: name, Field: "trust", To: nameOf(cert), effect: certauth.Widens}
	p.add(when, change, func(ctx context.Context, c Target) error {
		return c.TrustAuthorities(ctx, name, cert)
	})
}
