package certauth

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"flotilla/catalog"
)

// Bound is the binding of one CA, as a cluster tells it to its standby.
type Bound struct {
	CA   ID
	Home string `max:"note"`
	Rank uint64 `max:"number"`
}

// Bindings returns those of all CAs, stored or inherited, in the order of their IDs.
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

	delete(bindings, "")
	for _, r := range records(v, caPrefix) {
		id := ID(r.Name[len(caPrefix):generationAt])
		bindings[id], _ = Find(v, id)
	}

	for _, id := range slices.Sorted(maps.Keys(bindings)) {
		all = append(all, Bound{id, bindings[id].home, bindings[id].rank})
	}
	return all
}

// Compare orders bindings as Bindings does.
func (b Bound) Compare(o Bound) int { return cmp.Compare(b.CA, o.CA) }

// LeadsTo reports whether the keyspace of this name is the home.
func (b Bound) LeadsTo(keyspace string) bool { return Binding{home: b.Home}.LeadsTo(keyspace) }

// Mirror is what a standby copies from the catalog of its source, besides the access of each
// keyspace (ADR 0048).
//
// Both clusters may be each other's standby. So a copied revocation names the cluster that has made
// it. That one does not take it back from the other, and only that one can end it. A source that
// was rebuilt has another name, and so ends none.
type Mirror struct {
	// Source and Self identify the two clusters, as in catalog.Revocation.Origin.
	Source, Self uint64
	// Revocations are all that the source has, without the records of this package.
	Revocations []catalog.Revocation
	// Copies reports whether the revocation of all certificates of a keyspace's name holds here
	// too. It does not if the name belongs to another tenant here.
	Copies func(keyspace string) bool
	// Bindings replace those here.
	Bindings []Bound
	// Reserved are the names of keyspaces that have no copy, and whose clients a copy may accept.
	// Without a record, their host names would count for nothing here, and those clients would land
	// in that copy.
	Reserved []string
}

// Changes returns what makes v agree with m. What takes access away comes first, and of that the
// newest. So a certificate that has just leaked does not wait for those of all past tenants.
func (m Mirror) Changes(v *catalog.View) (changes []catalog.Change) {
	concerns := func(r catalog.Revocation) bool {
		return r.Kind != catalog.RevokedKeyspace || m.Copies(r.Name)
	}
	// Both lists have an entry for each past tenant, so one that is here already must cost no more
	// than a search.
	here := Revocations(v.Revocations())
	listed := make([]bool, len(here))
	lacking := map[string]catalog.Revocation{}
	now := uint64(time.Now().Unix())
	for _, r := range m.Revocations {
		var old catalog.Revocation
		i, found := slices.BinarySearchFunc(here, r, catalog.Revocation.Compare)
		if found {
			old, listed[i] = here[i], true
		}
		if r.Origin == m.Self || r.Until < now {
			continue
		}

		madeThere := r.Origin == 0
		if madeThere {
			r.Origin = m.Source
		}

		adopted := madeThere && old.Origin != 0 && old.Origin != m.Source
		differs := !found || adopted || r.Until > old.Until || r.Kind == catalog.RevokedKeyspace && r.At > old.At
		if differs && r.Validate() == nil && !IsRecord(r) && concerns(r) {
			lacking[r.String()] = r
		}
	}

	newestFirst := func(a, b catalog.Revocation) int {
		return cmp.Or(cmp.Compare(b.At, a.At), cmp.Compare(a.Name, b.Name))
	}
	for _, r := range slices.SortedFunc(maps.Values(lacking), newestFirst) {
		changes = append(changes, catalog.Revoke{Revocation: r})
	}

	room := maxEager - len(records(v, deletedPrefix)) // revocations must still fit
	for _, name := range m.Reserved {
		if _, revoked := here.Find(catalog.RevokedKeyspace, name); revoked || room <= 0 {
			continue // a revocation reserves its name too
		}
		_, copied := lacking[catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: name}.String()]
		if copied {
			continue
		}
		// an operator may have had it forgotten
		if b, found := find(v, deletedKey(name)); !found && !IsKeyspaceName(v, name) {
			room--
			b.home = shorten(name)
			b.rank = inheritedRank + v.Topology.Version
			changes = append(changes, store(v, deletedKey(name), b)...)
		}
	}

	for _, want := range m.Bindings {
		if b, found := Find(v, want.CA); !found || b.home != want.Home || b.rank != want.Rank {
			b.home, b.rank = want.Home, want.Rank
			changes = append(changes, store(v, caPrefix+string(want.CA), b)...)
		}
	}

	for i, r := range here {
		if r.Origin == m.Source && !listed[i] && concerns(r) {
			changes = append(append(changes, BeforeUnrevoke(v, r)...), catalog.Unrevoke{Kind: r.Kind, Name: r.Name})
		}
	}
	return changes
}
