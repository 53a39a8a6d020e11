package standby

import (
	"crypto/x509"
	"maps"
	"slices"

	"flotilla/internal/tenant/certauth"
)

// authorities parses the CAs of the source's keyspaces, each only once.
type authorities map[string]*x509.Certificate

// of returns those that this version can read.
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

// mirror returns the revocations of the source, and what makes the clients of some pairs' CAs land
// here where they land there. It adds a problem where this cluster's own keyspaces prevent that.
func (c *comparison) mirror(pairs []pair) certauth.Mirror {
	m := certauth.Mirror{
		Source:      c.there.Life,
		Self:        c.here.Life,
		Revocations: c.there.AllRevocations(),
	}
	m.Copies = func(name string) bool {
		return c.isCopy(name) || c.local[name] == nil && c.declared.Covers(name)
	}

	parsed := authorities{}
	trusted := map[certauth.ID]bool{}
	relevant := map[certauth.ID]bool{}
	for _, p := range pairs {
		for _, ca := range parsed.of(p.there) {
			trusted[certauth.IDOf(ca)], relevant[certauth.IDOf(ca)], relevant[certauth.IssuerOf(ca)] = true, true, true
		}
	}
	if len(trusted) == 0 {
		return m
	}

	for _, name := range slices.Sorted(maps.Keys(c.remote)) {
		for _, ca := range parsed.of(c.remote[name]) {
			// a copy accepts the clients of this keyspace too
			if trusted[certauth.IDOf(ca)] || trusted[certauth.IssuerOf(ca)] {
				relevant[certauth.IDOf(ca)] = true
				if !c.declared.Covers(name) && !slices.Contains(m.Reserved, name) {
					m.Reserved = append(m.Reserved, name)
				}
			}
		}
	}

	// their clients are refused there
	m.Reserved = append(m.Reserved, slices.Sorted(maps.Keys(c.deleted))...)
	for _, b := range c.there.Bindings {
		if relevant[b.CA] && !c.isBoundToOwn(b, pairs) {
			m.Bindings = append(m.Bindings, b)
		}
	}
	return m
}

// isBoundToOwn reports whether a CA is bound here to a keyspace that is no copy. Its clients must
// stay there. That is a problem if the source has bound the CA to one of pairs.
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
