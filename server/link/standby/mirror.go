package standby

import (
	"crypto/x509"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
)

// caCache caches the parsed CAs of the source's keyspaces, by their DER bytes.
type caCache map[string]*x509.Certificate

// trustedBy returns the certificates of the CAs that the keyspace k trusts. It leaves out those
// that cannot be parsed, which are cached as nil.
func (a caCache) trustedBy(k *side) (cas []*x509.Certificate) {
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

// rulesToMirror returns the cluster-wide rules for client certificates that this cluster, the
// standby, must copy from its source. With them, a client lands in the same keyspace after a
// failover as before it.
//
// pairs has the keyspaces whose clients matter. Each is an original at the source (p.there), with
// its copy here.
//
// There are three kinds of rule:
//   - Revocations of certificates. All of them are copied.
//   - Bindings. A binding names the keyspace that the clients of one CA reach if they name none. It
//     is copied only if a copy accepts that CA's clients, or trusts a CA that it has issued.
//   - Reserved names. A client can name its keyspace in the host name that it dials, but a cluster
//     ignores a name that it does not know, and chooses by the certificate. So the name of a
//     keyspace without a copy is recorded here, or its clients could land in the copy of another
//     keyspace.
//
// If a binding cannot be copied because of one of this cluster's own keyspaces, rulesToMirror adds
// a problem to c.problems, for the operator.
func (c *comparison) rulesToMirror(pairs []pair) certauth.Mirror {
	// HistoryHash is a number that identifies a cluster's history, and changes if the cluster is
	// rebuilt or restored. A copied revocation records from which cluster it comes. c.there
	// describes the source, and c.here this cluster.
	m := certauth.Mirror{
		Source:      c.there.HistoryHash,
		Self:        c.here.HistoryHash,
		Revocations: c.there.AllRevocations(),
	}
	// A revocation can apply to all certificates of one keyspace. Copies reports whether such a
	// revocation at the source applies to the keyspace of the same name here. It does if that
	// keyspace is a copy. It also does if no keyspace here has the name yet and the declaration
	// covers it, because a copy is then going to be made.
	m.Copies = func(name string) bool {
		return c.isCopy(name) || (c.keyspacesHere[name] == nil && c.declared.Covers(name))
	}
	m.LeftOut = func(why error) { c.problems.add(failed("a revocation is not copied", why)) }

	isOwn := func(theirs catalog.Issuer) bool { return slices.ContainsFunc(c.here.Issuers, theirs.IsSameCA) }
	if slices.ContainsFunc(c.there.Issuers, isOwn) {
		m.Former = slices.DeleteFunc(slices.Clone(c.there.Former), func(name string) bool { return c.keyspacesThere[name] != nil })
	}

	c.addRoutingRules(&m, pairs)
	return m
}

// addRoutingRules adds to m the reserved names and the bindings that matter to the clients of
// pairs.
func (c *comparison) addRoutingRules(m *certauth.Mirror, pairs []pair) {
	// trusted has the CAs that the originals in pairs trust. relevant has the CAs whose bindings
	// must be copied: the trusted CAs and their issuers, to which the second loop below adds the
	// CAs that a trusted CA has issued and some keyspace of the source trusts.
	parsed := caCache{}
	trusted := map[certauth.ID]bool{}
	relevant := map[certauth.ID]bool{}
	for _, p := range pairs {
		for _, ca := range parsed.trustedBy(p.there) {
			trusted[certauth.IDOf(ca)] = true
			relevant[certauth.IDOf(ca)] = true
			relevant[certauth.IssuerOf(ca)] = true
		}
	}
	if len(trusted) == 0 {
		return
	}

	// Go through all keyspaces of the source. If one shares clients with a copy but is not copied
	// itself, reserve its name here, so that its clients do not land in the copy.
	for _, name := range slices.Sorted(maps.Keys(c.keyspacesThere)) {
		for _, ca := range parsed.trustedBy(c.keyspacesThere[name]) {
			copyAcceptsItsClients := trusted[certauth.IDOf(ca)] || trusted[certauth.IssuerOf(ca)]
			if !copyAcceptsItsClients {
				continue
			}
			relevant[certauth.IDOf(ca)] = true
			if !c.declared.Covers(name) && !slices.Contains(m.Reserved, name) {
				m.Reserved = append(m.Reserved, name)
			}
		}
	}

	// Also reserve the names of the keyspaces that the source has deleted. The source refuses their
	// clients, and so must this cluster.
	m.Reserved = append(m.Reserved, slices.Sorted(maps.Keys(c.deleted))...)
	for _, b := range c.there.Bindings {
		if relevant[b.CA] && !c.isBoundToOwn(b, pairs) {
			m.Bindings = append(m.Bindings, b)
		}
	}
}

// isBoundToOwn reports whether the source's binding theirs conflicts with a binding of this
// cluster. It does if the same CA is bound here to one of this cluster's own keyspaces, which is
// not a copy. That CA's clients must stay with that keyspace, so theirs must not be copied.
//
// If theirs leads to one of the originals in pairs, the clients of that original would not reach
// its copy after a failover. isBoundToOwn then also adds a problem for the operator.
func (c *comparison) isBoundToOwn(theirs certauth.Bound, pairs []pair) bool {
	i, found := slices.BinarySearchFunc(c.here.Bindings, theirs, certauth.Bound.Compare)
	if !found || c.here.Bindings[i] == theirs {
		return false
	}
	ours := c.here.Bindings[i]
	// Find the keyspace that ours leads to. A binding may hold a shortened name, so each name has
	// to be tried with LeadsTo.
	for name := range c.keyspacesHere {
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
