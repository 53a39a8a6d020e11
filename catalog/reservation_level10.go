package catalog

import "slices"

// Below upgrade level 11, a name that is lifted with its certificates leaves the table of
// reservations, and the table drops names without a note. The trace of such a name is in
// Access.Former, for as long as that has room. This file takes those traces to level 11.

// MayHaveLostTraces reports whether a name may have had a keyspace although nothing in the catalog
// tells so, not even Access.DroppedUntil. It is exported for flotilla's own packages.
func (s *View) MayHaveLostTraces() bool {
	if s.keepsTraces() {
		return s.ClusterAccess().LostTraces
	}
	return s.ClusterAccess().mayHaveOverflowed()
}

// mayHaveOverflowed reports whether Former may ever have been full. A name leaves that list when it
// is revoked, so the revoked ones count too.
func (a Access) mayHaveOverflowed() bool {
	names := len(a.Former)
	for range a.RevokedNames.All() {
		names++
	}
	return names >= maxFormerNames
}

// migrateToTraces runs once, when the level rises to 11. It gives the state NameKept to each free
// name that was lifted, and has not been revoked since its deletion.
func (s *pendingView) migrateToTraces() {
	cluster := s.ClusterAccess()
	cluster.LostTraces = cluster.mayHaveOverflowed()
	for _, name := range cluster.Former {
		r := cluster.Reservations.find(name)
		if _, isTaken := s.Keyspace(name); !isTaken && r.State != NameReserved {
			r.State = NameKept
			cluster.Reservations = Reservations(RevokedNames(cluster.Reservations).with(s.stamped(r, 0).entry()))
		}
	}
	s.putClusterAccess(cluster)
}

// WithoutTraces returns group 0's Access a in the form of upgrade level 10. It is exported for
// flotilla's own packages.
func (a Access) WithoutTraces() Access {
	var list []Reservation
	for r := range a.Reservations.all() {
		r.changed = 0
		if r.State == NameKept {
			r = Reservation{Name: r.Name, OwnAfter: r.OwnAfter}
		}
		list = append(list, r)
	}
	isEmpty := func(r Reservation) bool { return r == Reservation{Name: r.Name} }
	a.Reservations = packReservations(slices.DeleteFunc(list, isEmpty))
	a.DroppedUntil, a.LostTraces = 0, false
	return a
}
