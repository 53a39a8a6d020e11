package certauth

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
)

// Several keyspaces may trust one CA, and a client with a certificate of that CA may connect
// without saying which keyspace it wants. The CA's binding routes such clients to one keyspace, the
// CA's "home". If a binding has the home "", such clients are refused. The home must not change by
// accident, or the clients would silently use another tenant's data. The functions in this file
// return the changes to the catalog that ensure this while keyspaces trust and distrust CAs.
//
// A binding is either stored, or inherited. An inherited binding is derived from the keyspaces that
// trust the CA: the home is the only such keyspace, or else the keyspace "default" if that is among
// them. A stored binding has a version, which begins at 1 and rises each time that it is replaced.
//
// If the CAs in one certificate's chain have different bindings, the lowest rank wins. Ranks are
// built from the constant inheritedRank and the version of the catalog's topology, which
// only grows:
//
//	0                    the CA has no binding
//	inheritedRank - 90   an operator chose the binding at topology version 90, so later choices win;
//	                     choice.go has the exception
//	inheritedRank        the binding is inherited
//	inheritedRank + 90   the binding was created at topology version 90, so older bindings win
//
// Bindings are stored as records in the catalog's list of revocations (see stored.go), under keys
// that begin with caPrefix. A record has the home in its field Note, cut to fit by fitToNote, and
// the rank in its field Until. The names of deleted keyspaces are stored in the same form, under
// deletedKey(name), so that IsKeyspaceName still knows them. The records use up the capacity of
// that list, so their number is limited.
const (
	// maxEagerRecords is the number of stored bindings from which space is saved. The binding of a
	// CA that shares no chain (standsAlone) is then stored only when needed: before a second
	// keyspace trusts the CA, or before one stops doing so. Any other CA needs its record at once,
	// because an inherited binding would outrank the older ones in its chain.
	maxEagerRecords = 2048
	// maxUnused limits the number of bindings of CAs that no keyspace trusts any more. The same
	// limit applies separately to the records of deleted names.
	maxUnused = 512
)

// effectiveBinding returns the binding of a CA, stored or inherited, and the names of the keyspaces
// that trust it.
func effectiveBinding(v *catalog.View, ca *x509.Certificate) (b Binding, trusting []string) {
	id, key := IDOf(ca), string(keyOf(ca))
	isSame := func(der catalog.Authority) bool {
		if string(der) == string(ca.Raw) {
			return true
		}
		// Another certificate is the same CA if it has the same ID, a hash of subject and key.
		// Computing that needs parsing, so first search for the key, which is much cheaper.
		return strings.Contains(string(der), key) && idOfDER(der) == id
	}
	for g := range v.Live() {
		if slices.ContainsFunc(g.Access.Authorities, isSame) {
			trusting = append(trusting, g.Name)
		}
	}
	if b, found := Find(v, id); found {
		return b, trusting
	}
	return Inherited(trusting), trusting
}

// IsBound reports whether a CA has a binding, stored or inherited. If not, the next keyspace that
// trusts it becomes its home.
func IsBound(v *catalog.View, ca *x509.Certificate) bool {
	b, _ := effectiveBinding(v, ca)
	return b.rank != noRank
}

// IsAlone reports whether at most one keyspace trusts a CA.
func IsAlone(v *catalog.View, ca *x509.Certificate) bool {
	_, trusting := effectiveBinding(v, ca)
	return len(trusting) <= 1
}

// IsHome reports whether a keyspace that trusts a CA is certain to be its home, whichever other
// keyspaces trust the CA. Unlike IsBound, it does not visit the other keyspaces.
func IsHome(v *catalog.View, keyspace string, ca *x509.Certificate) bool {
	if b, found := Find(v, IDOf(ca)); found {
		return b.LeadsTo(keyspace) && !isMarked(v, IDOf(ca))
	}
	// The binding is inherited. Only the keyspace "default" is then the home no matter which other
	// keyspaces trust the CA.
	return keyspace == defaultKeyspace
}

// Shared returns those CAs of the keyspace g whose clients may belong to another keyspace. That is
// so if another keyspace trusts the CA too, its home is not g, or a CA in its chain outranks it.
func Shared(v *catalog.View, g *catalog.Group) (shared []catalog.Authority) {
	for _, der := range g.Access.Authorities {
		ca, err := x509.ParseCertificate([]byte(der))
		if err != nil {
			continue
		}
		b, trusting := effectiveBinding(v, ca)
		if len(trusting) > 1 || !b.LeadsTo(g.Name) || len(chainRoutes(v, ca, b)) > 0 {
			shared = append(shared, der)
		}
	}
	return shared
}

// Routes returns the records that make another cluster route clients as this one does, whose
// catalog is v. There is one list for each CA in Shared(v, g):
//   - For each other keyspace that trusts the CA, a record that lists its name as deleted. The
//     other cluster then knows these names, and refuses their clients until the keyspaces
//     exist there.
//   - The bindings that outrank the CA's in its chain (chainRoutes).
//   - Last, the record of the CA's binding, unless g is its home and alone trusts it.
//
// A CA is left out if it needs more records than a cluster keeps (maxUnused).
func Routes(v *catalog.View, g *catalog.Group) (routes map[catalog.Authority][]catalog.Revocation) {
	for _, der := range Shared(v, g) {
		ca, _ := x509.ParseCertificate([]byte(der)) // Shared has parsed it
		b, trusting := effectiveBinding(v, ca)
		ofChain := chainRoutes(v, ca, b)
		if len(trusting) > maxUnused || len(ofChain) > maxUnused {
			continue
		}
		if routes == nil {
			routes = map[catalog.Authority][]catalog.Revocation{}
		}

		for _, name := range trusting {
			if name != g.Name {
				routes[der] = append(routes[der], nextRecord(deletedKey(name), Binding{
					home: fitToNote(name),
					rank: inheritedRank,
				}))
			}
		}
		routes[der] = append(routes[der], ofChain...)
		if len(trusting) > 1 || !b.LeadsTo(g.Name) {
			// The other cluster counts the versions of its records from the start.
			b.version = 0
			routes[der] = append(routes[der], nextRecord(caPrefix+string(IDOf(ca)), b))
		}
	}
	return routes
}

// chainRoutes returns the records of those bindings that outrank own, the binding of ca, and lead
// elsewhere. It looks at the CA that has signed ca, and at those that ca has signed. Without the
// records, their clients would go to whichever keyspace is restored first.
//
// Each record gets a rank that wins over own, and over any binding that the other cluster makes
// when a keyspace trusts ca. longchain.go covers the CAs that are further away.
func chainRoutes(v *catalog.View, ca *x509.Certificate, own Binding) (routes []catalog.Revocation) {
	for _, id := range append(signedBy(v, ca), IssuerOf(ca)) {
		b, _ := Find(v, id)
		if b.rank != noRank && b.rank < own.rank && b.home != own.home {
			if id == IssuerOf(ca) {
				// A record for the issuer would also move the clients of its other intermediates.
				id = IDOf(ca)
			}
			winner := Binding{home: b.home, rank: min(inheritedRank, own.rank-1)}
			routes = append(routes, nextRecord(caPrefix+string(id), winner))
		}
	}
	return append(routes, longChainRoutes(v, ca, own)...)
}

// signedBy returns the trusted CAs that name ca as their issuer.
func signedBy(v *catalog.View, ca *x509.Certificate) (ids []ID) {
	id, key := IDOf(ca), string(keyOf(ca))
	for g := range v.Live() {
		for _, der := range g.Access.Authorities {
			// Searching for the key is much cheaper than parsing.
			if string(der) == string(ca.Raw) || !strings.Contains(string(der), key) {
				continue
			}
			if below, err := x509.ParseCertificate([]byte(der)); err == nil && IssuerOf(below) == id {
				ids = append(ids, IDOf(below))
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// idOfDER returns the ID of the CA in der, or "" if this version cannot parse the certificate.
func idOfDER(der catalog.Authority) ID {
	ca, err := x509.ParseCertificate([]byte(der))
	if err != nil {
		return ""
	}
	return IDOf(ca)
}

// BeforeTrust returns the changes to make before a keyspace trusts a CA. The keyspace becomes the
// home only if the CA has no binding. A binding to a deleted keyspace still counts, because that
// keyspace's clients may still run.
func BeforeTrust(v *catalog.View, keyspace string, ca *x509.Certificate) []catalog.Change {
	b, _ := effectiveBinding(v, ca)
	switch {
	case b.LeadsTo(keyspace):
		return nil
	case b.rank != noRank:
		// The CA has another home. If that binding is inherited, store it, because it could change
		// once this keyspace trusts the CA too.
		return storeInherited(v, ca)
	case HasManyBindings(v) && standsAlone(ca):
		// Store nothing, to save space. This keyspace alone trusts the CA, so the inherited binding
		// leads to it, and its rank meets no other.
		return nil
	}
	b.home = fitToNote(keyspace)
	b.rank = inheritedRank + v.Topology.Version
	return store(v, caPrefix+string(IDOf(ca)), b)
}

// HasManyBindings reports whether so many bindings are stored that further ones could crowd out the
// real revocations.
func HasManyBindings(v *catalog.View) bool { return len(records(v, caPrefix)) >= maxEagerRecords }

// standsAlone reports whether a CA is known to share a chain with no other CA. That holds for those
// that the controller makes: they sign themselves, and allow no intermediates. An operator's CA of
// that form does not count, because another CA may have signed its key too.
func standsAlone(ca *x509.Certificate) bool {
	return MadeByController(ca) && ca.MaxPathLenZero && isRoot(ca)
}

// storeInherited returns the changes that store an inherited binding, which is one derived from the
// keyspaces that trust the CA. Once stored, the binding does not change with those keyspaces.
func storeInherited(v *catalog.View, ca *x509.Certificate) []catalog.Change {
	// b.version is 0 if the binding is not stored.
	if b, trusting := effectiveBinding(v, ca); b.version == 0 && len(trusting) > 0 {
		return store(v, caPrefix+string(IDOf(ca)), b)
	}
	return nil
}

// BeforeUnrevoke returns the changes to make before the revocation r is removed. If r revokes the
// certificates of a deleted keyspace, it may be the only trace of that keyspace's name. The changes
// then record the name, unless it has a record already.
func BeforeUnrevoke(v *catalog.View, r catalog.Revocation) []catalog.Change {
	_, revoked := v.FindRevocation(r.Kind, r.Name)
	_, exists := v.Keyspace(r.Name)
	if r.Kind != catalog.RevokedKeyspace || !revoked || exists || len(records(v, deletedKey(r.Name))) > 0 {
		return nil
	}
	b := Binding{home: fitToNote(r.Name), rank: inheritedRank + v.Topology.Version}
	// Make space by dropping the oldest records of deleted names. Two kinds of record must stay:
	//   - A record without a Note, which marks a name as forgotten (see Forget).
	//   - A record whose rank is at least inUseRank, which marks a keyspace that was deleted while
	//     a Kubernetes resource still used it.
	droppable := slices.DeleteFunc(slices.Clone(records(v, deletedPrefix)), func(r catalog.Revocation) bool {
		return r.Note == "" || r.Until >= inUseRank
	})
	return append(dropOldest(v, droppable), store(v, deletedKey(r.Name), b)...)
}

// Forget returns the changes after which IsKeyspaceName is false for the name of a deleted
// keyspace.
func Forget(v *catalog.View, name string) []catalog.Change {
	if !IsKeyspaceName(v, name) {
		return nil
	}
	b, _ := findByKey(v, deletedKey(name))
	// A record without a home marks the name as forgotten.
	b.home, b.rank = "", inheritedRank
	return store(v, deletedKey(name), b)
}

// BeforeDistrust returns the changes to make before the keyspace g is deleted or distrusts a CA.
// They store the inherited bindings of its CAs. Otherwise those bindings would change, and could
// route g's clients to another keyspace. The changes also undo a Forget, which was meant for an
// earlier keyspace of the same name.
func BeforeDistrust(v *catalog.View, g *catalog.Group) []catalog.Change {
	changes := drop(records(v, deletedKey(g.Name)))
	if len(g.Access.Authorities) > 0 {
		changes = append(changes, pruneUnused(v)...)
	}
	for _, der := range g.Access.Authorities {
		// A CA that cannot be parsed has no clients.
		if ca, err := x509.ParseCertificate([]byte(der)); err == nil {
			changes = append(changes, storeInherited(v, ca)...)
		}
	}
	return changes
}

// pruneUnused returns the changes that drop the oldest bindings of CAs that no keyspace trusts, if
// there are too many.
func pruneUnused(v *catalog.View) []catalog.Change {
	all := records(v, caPrefix)
	if len(all) <= maxUnused {
		return nil
	}
	trusted := map[ID]bool{}
	for g := range v.Live() {
		for _, der := range g.Access.Authorities {
			id := idOfDER(der)
			trusted[id], trusted[markOf(id)] = true, true
		}
	}
	return dropOldest(v, slices.DeleteFunc(slices.Clone(all), func(r catalog.Revocation) bool {
		// A record's name has the CA's ID between the prefix and the version.
		return trusted[ID(r.Name[len(caPrefix):versionOffset])]
	}))
}

// dropOldest returns the changes that drop all but the newest maxUnused of these records of v.
func dropOldest(v *catalog.View, unused []catalog.Revocation) []catalog.Change {
	slices.SortStableFunc(unused, func(a, b catalog.Revocation) int {
		return cmp.Compare(writtenAt(v, a), writtenAt(v, b))
	})
	return drop(unused[:max(len(unused)-maxUnused, 0)])
}

// Warnings returns messages that tell the operator what happens to the clients of other keyspaces
// if this keyspace trusts ca.
func Warnings(v *catalog.View, keyspace string, ca *x509.Certificate, choice Choice) (all []string) {
	b, trusting := effectiveBinding(v, ca)
	clients := fmt.Sprintf("clients of %.60q", ca.Subject)
	warn := func(format string, args ...any) { all = append(all, fmt.Sprintf(format, args...)) }
	isNew := !slices.Contains(trusting, keyspace)
	if isNew && len(trusting) > 0 {
		others := "keyspace " + trusting[0]
		if len(trusting) > 1 {
			others += fmt.Sprintf(" and %d more", len(trusting)-1)
		}
		warn("all %s can then reach %s as well as %s, and are refused under a wildcard host name that is no keyspace's",
			clients, keyspace, others)
	}

	// A CA without a binding is about to get one. If its issuer has a binding, that one is older
	// and so outranks the new one. Warn according to the issuer's binding then.
	if parent, found := Find(v, IssuerOf(ca)); found && b.rank == noRank {
		b = parent
	}

	if choice == NoHome {
		if b.HasHome() {
			warn("%s that name no keyspace were bound to %s, and are then refused", clients, b.home)
		}
		return append(all, displacements(v, "", ca)...)
	}
	if choice == MoveHere {
		all = append(all, displacements(v, keyspace, ca)...)
	}

	// If no clients are bound to another keyspace, there is nothing more to warn of.
	if b.rank == noRank || b.LeadsTo(keyspace) {
		return all
	}
	state := "refused"
	if b.HasHome() {
		state = "bound to " + b.home
	}
	if choice == MoveHere {
		warn("%s that name no keyspace were %s, and then read and write %s", clients, state, keyspace)
	} else if isNew {
		warn("%s that name no keyspace stay %s: --move-clients binds them to %s", clients, state, keyspace)
	}
	return all
}
