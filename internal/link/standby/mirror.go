package standby

import (
	"crypto/x509"
	"maps"
	"slices"

	"flotilla/internal/tenant/certauth"
)

// authorities caches the parsed CAs of the source's keyspaces, by their DER bytes.
type authorities map[string]*x509.Certificate

// of returns the CAs that a keyspace trusts, without those that this version cannot parse.
func (a authorities) of(k *side) (cas []*x509.Certificate) {
	for _, trusted := range k.Trust {
		ca, parsed := a[string(trusted.DER)]
		if !parsed {
			ca, _ = x509.ParseCertificate(trusted.DER)
			a[string(trusted.DER)] = ca
		}
		if ca != nil {
			cas = append(cas, ca)
		}
	}
	return cas
}

// mirror returns the cluster-wide rules for certificates that this cluster must copy from
// the source:
//   - all its revocations;
//   - the bindings and reserved names that decide in which keyspace a client lands, for the CAs
//     that the originals in pairs trust. After a failover, each client then lands in the same
//     keyspace as before.
//
// It adds a problem where one of this cluster's own keyspaces prevents that.
func (c *comparison) mirror(pairs []pair) certauth.Mirror {
	m := certauth.Mirror{
		Source:      c.there.Life,
		Self:        c.here.Life,
		Revocations: c.there.AllRevocations(),
	}
	// A name counts as a copy if it is one, or is free here and is going to become one.
	m.Copies = func(name string) bool {
		return c.isCopy(name) || c.local[name] == nil && c.declared.Covers(name)
	}

	// trusted has the CAs that the pairs trust, and relevant those whose bindings must be copied.
	parsed := authorities{}
	trusted := map[certauth.ID]bool{}
	relevant := map[certauth.ID]bool{}
	for _, p := range pairs {
		for _, ca := range parsed.of(p.there) {
			trusted[certauth.IDOf(ca)] = true
			relevant[certauth.IDOf(ca)] = true
			relevant[certauth.IssuerOf(ca)] = true
		}
	}
	if len(trusted) == 0 {
		return m
	}

	// Go through all keyspaces of the source. If one shares clients with a copy but is not copied
	// itself, reserve its name here, so that its clients do not land in the copy.
	for _, name := range slices.Sorted(maps.Keys(c.remote)) {
		for _, ca := range parsed.of(c.remote[name]) {
			// A copy accepts the clients of this CA too, because it trusts the CA or its issuer.
			if trusted[certauth.IDOf(ca)] || trusted[certauth.IssuerOf(ca)] {
				relevant[certauth.IDOf(ca)] = true
				if !c.declared.Covers(name) && !slices.Contains(m.Reserved, name) {
					m.Reserved = append(m.Reserved, name)
				}
			}
		}
	}

	// Reserve the deleted names too, because the source refuses their clients.
	m.Reserved = append(m.Reserved, slices.Sorted(maps.Keys(c.deleted))...)
	for _, b := range c.there.Bindings {
		if relevant[b.CA] && !c.isBoundToOwn(b, pairs) {
			m.Bindings = append(m.Bindings, b)
		}
	}
	return m
}

// isBoundToOwn reports whether the CA of one of the source's bindings is bound here to a keyspace
// that is not a copy. That CA's clients must stay with that keyspace. It adds a problem if the
// source has bound the CA to one of pairs.
func (c *comparison) isBoundToOwn(theirs certauth.Bound, pairs []pair) bool {
	i, found := slices.BinarySearchFunc(c.here.Bindings, theirs, certauth.Bound.Compare)
	if !found || c.here.Bindings[i] == theirs {
		return false
	}
	ours := c.here.Bindings[i]
	for name := range c.local {
		if !ours.LeadsTo(name) || c.isCopy(name) {
			continue
		}
		j := slices.IndexFunc(pairs, func(p pair) bool { return theirs.LeadsTo(p.name) })
		if j >= 0 && pairs[j].name != name {
			c.problems.add(boundElsewhere, pairs[j].name)
		}
		return true
	}
	return false
}
