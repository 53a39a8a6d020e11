package certauth

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// Bound is the Binding of one CA, in the form in which a cluster sends it to its standby, the
// cluster that keeps copies of its keyspaces. A binding says which keyspace the CA's clients reach
// if they name none, and that keyspace is its Home. If a certificate has several CAs in its chain,
// the binding with the lowest Rank wins.
type Bound struct {
	CA   ID
	Home string `max:"note"`
	Rank uint64 `max:"number"`
}

// Bindings returns the bindings of all CAs, in the order of their IDs. A CA normally has a binding
// stored in the catalog. If it has none, one is derived ("inherited") from the keyspaces that
// trust it.
func Bindings(v *catalog.View) (all []Bound) {
	ids := map[catalog.Authority]ID{}
	bindings := map[ID]Binding{}
	for g := range v.Live() {
		for _, der := range g.Access.Authorities {
			if _, parsed := ids[der]; !parsed {
				ids[der] = idOfDER(der)
			}
			bindings[ids[der]] = bindings[ids[der]].Merge(Inherited([]string{g.Name}))
		}
	}

	// The empty ID stands for certificates that cannot be parsed.
	delete(bindings, "")
	// Stored bindings replace the inherited ones. The name of a stored binding's record consists of
	// caPrefix, the CA's ID, and the record's version, which begins at versionOffset.
	for _, r := range records(v, caPrefix) {
		id := ID(r.Name[len(caPrefix):versionOffset])
		bindings[id], _ = Find(v, id)
	}

	for _, id := range slices.Sorted(maps.Keys(bindings)) {
		all = append(all, Bound{id, bindings[id].home, bindings[id].rank})
	}
	return all
}

// Compare orders bindings as Bindings does.
func (b Bound) Compare(o Bound) int { return cmp.Compare(b.CA, o.CA) }

// LeadsTo reports whether b routes clients to the named keyspace.
func (b Bound) LeadsTo(keyspace string) bool { return Binding{home: b.Home}.LeadsTo(keyspace) }

// Mirror is what a standby copies from the catalog of its source, besides the access of each
// keyspace (server/link/DESIGN.md#standby-clusters): revocations of certificates, bindings, and
// reserved names. Changes compares these with the standby's own catalog.
//
// The catalog stores bindings and reserved names in its list of revocations, as "records" that
// revoke nothing. The key of a binding's record begins with caPrefix. A reserved name is recorded
// like the name of a deleted keyspace, under deletedPrefix.
//
// Two clusters may be each other's standby, and must not copy a revocation back and forth. So a
// copied revocation names its Origin, the cluster that made it. In that cluster itself, Origin is
// 0. A cluster does not copy a revocation whose origin it is, and ends a copied one only when the
// origin has ended it. A source that was rebuilt has a new identity, so it cannot end earlier
// revocations by having lost them.
type Mirror struct {
	// Source and Self identify the two clusters, as in catalog.Revocation.Origin.
	Source, Self uint64
	// Revocations are all revocations of the source, without the records of this package (see
	// IsRecord).
	Revocations []catalog.Revocation
	// Copies reports whether this cluster should copy the source's revocation of all certificates
	// of a keyspace. It should not if the keyspace's name belongs to another tenant here.
	Copies func(keyspace string) bool
	// Bindings are the source's bindings. They replace those of the same CAs in this cluster.
	Bindings []Bound
	// Reserved lists the source's keyspaces that have no copy here, but whose clients' certificates
	// the copy of another keyspace may accept. A client names its keyspace in the host name that it
	// dials. If this cluster did not know such a name, it would ignore it, and route the client to
	// that other keyspace.
	Reserved []string
	// Former lists the names that the source has deleted and not revoked, if its certificates are
	// this cluster's too. They would open a new keyspace of such a name here.
	Former []string
	// LeftOut is told why a revocation is not copied that would shut out a node of this cluster.
	// Everything else is copied all the same. If LeftOut is nil, such a revocation is an error.
	LeftOut func(why error)
	// DryRun asks only whether anything is left to copy. The answer yes is ErrNotMirrored. A
	// revocation that is left out does not count.
	DryRun bool
}

// ErrNotMirrored is the result of a dry run of a Mirror that would change the catalog.
var ErrNotMirrored = errors.New("not all of the source's rules for certificates have been copied")

// Changes returns what makes the catalog v agree with m: the revocations to repeat, and the changes
// to make after them. The newest revocation comes first, so that a certificate which has just
// leaked does not wait behind those of all past tenants.
func (m Mirror) Changes(v *catalog.View) (toRepeat []catalog.Revocation, changes []catalog.Change) {
	local := Revocations(v.Revocations())
	toCopy, ended := m.compareRevocations(local)

	newestFirst := func(a, b catalog.Revocation) int {
		return cmp.Or(cmp.Compare(b.At, a.At), cmp.Compare(a.Name, b.Name))
	}
	toRepeat = slices.SortedFunc(maps.Values(toCopy), newestFirst)

	changes = m.copyCorrections(v, local)
	changes = append(changes, m.reserveNames(v, local, toCopy)...)
	changes = append(changes, m.copyBindings(v)...)

	// End the revocations that came from the source, and that the source has ended. BeforeUnrevoke
	// keeps a deleted keyspace's name reserved.
	for _, r := range ended {
		changes = append(changes, BeforeUnrevoke(v, r)...)
		changes = append(changes, catalog.Unrevoke{Kind: r.Kind, Name: r.Name})
	}
	return toRepeat, changes
}

// compareRevocations returns the revocations that this cluster must copy, by their String, and
// those that it must end.
func (m Mirror) compareRevocations(
	local Revocations,
) (toCopy map[string]catalog.Revocation, ended []catalog.Revocation) {
	toCopy = map[string]catalog.Revocation{}
	for _, c := range slices.AppendSeq(m.adoptions(local), CompareRevocations(local, m.Revocations)) {
		r := c.Revocation
		if r.Kind == catalog.RevokedKeyspace && !m.Copies(r.Name) {
			continue
		}
		switch {
		case c.Effect == Restricts && r.Origin != m.Self && r.Validate() == nil:
			// The source revokes more than this cluster, and has not got the revocation from here.
			r.Origin = cmp.Or(r.Origin, m.Source)
			toCopy[r.String()] = r.Final() // Only its origin knows whether it can be undone.
		case c.Effect == Widens && r.Origin == m.Source:
			// The source has dropped a revocation that it had made itself.
			ended = append(ended, r)
		}
	}
	return toCopy, ended
}

// copyCorrections returns the changes that give a copied revocation the time to which an operator
// has corrected its original. After a failover it would otherwise refuse the tenant's certificates.
func (m Mirror) copyCorrections(v *catalog.View, local Revocations) (changes []catalog.Change) {
	if v.Level() < level.Version11 {
		return nil
	}
	for _, r := range m.Revocations {
		if copied, _ := local.Find(r.Kind, r.Name); copied.Origin != 0 && r.Corrects(copied) {
			changes = append(changes, catalog.CorrectRevocation{Name: r.Name, From: copied.At, To: r.At})
		}
	}
	return changes
}

// reserveNames returns the changes that record the names in m.Former and m.Reserved. Records share
// their space with the real revocations, so at most maxEagerRecords names are recorded.
func (m Mirror) reserveNames(
	v *catalog.View,
	local Revocations,
	toCopy map[string]catalog.Revocation,
) (changes []catalog.Change) {
	room := maxEagerRecords - len(records(v, deletedPrefix))
	isFormer := map[string]bool{}
	for _, name := range m.Former {
		isFormer[name] = true
	}
	others := slices.DeleteFunc(slices.Clone(m.Reserved), func(name string) bool { return isFormer[name] })
	for _, name := range slices.Concat(m.Former, others) {
		if _, revoked := local.Find(catalog.RevokedKeyspace, name); revoked || room <= 0 {
			continue // a revocation reserves its name too
		}
		_, copied := toCopy[catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}.String()]
		if copied {
			continue
		}
		// Add a record only if the name has none, and no keyspace here has that name. An existing
		// record may say that an operator wants the name forgotten.
		if b, found := findByKey(v, deletedKey(name)); !found && !IsKeyspaceName(v, name) {
			room--
			b.home = fitToNote(name)
			// Adding the topology's version, which only rises, gives a later record a higher rank,
			// as for the name of a deleted keyspace.
			b.rank = inheritedRank + v.Topology.Version
			if isFormer[name] {
				b.rank = formerAtSourceRank
			}
			changes = append(changes, store(v, deletedKey(name), b)...)
		}
	}
	return changes
}

// formerAtSourceRank marks the record of a name in Mirror.Former.
const formerAtSourceRank = liftedRank - 1

// IsFormerAtSource reports whether a Mirror has had name in Former. The mark ends when a keyspace
// of that name is deleted here, which reserves the name in the usual way.
func IsFormerAtSource(v *catalog.View, name string) bool {
	b, _ := findByKey(v, deletedKey(name))
	return b.rank == formerAtSourceRank
}

// copyBindings returns the changes that store those of the source's bindings that differ here.
func (m Mirror) copyBindings(v *catalog.View) (changes []catalog.Change) {
	for _, want := range m.Bindings {
		if b, found := Find(v, want.CA); !found || b.home != want.Home || b.rank != want.Rank {
			b.home, b.rank = want.Home, want.Rank
			changes = append(changes, store(v, caPrefix+string(want.CA), b)...)
		}
	}
	return changes
}

// adoptions returns the revocations that the source has made itself, but that this cluster has
// copied from another origin, such as the source before it was rebuilt. They are copied again with
// the source as their origin, so that the source can end them.
func (m Mirror) adoptions(local Revocations) (d Difference) {
	ofAnother := func(r catalog.Revocation) bool { return r.Origin != 0 && r.Origin != m.Source }
	if !slices.ContainsFunc(local, ofAnother) {
		return nil
	}
	var again []catalog.Revocation
	for _, r := range m.Revocations {
		if r.Origin != 0 {
			continue
		}
		if old, _ := local.Find(r.Kind, r.Name); ofAnother(old) {
			again = append(again, r)
		}
	}
	// Comparing with an empty list turns each revocation into a change that restricts.
	return slices.Collect(CompareRevocations(nil, again))
}
