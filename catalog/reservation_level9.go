package catalog

import (
	"maps"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Below upgrade level 10 the catalog has no table of reservations. It remembers a deleted name in
// Access.Former or by its revocation, and not whose it was. This file derives the reservations from
// that, and takes them to level 10.

// inferReservation is Reservation below upgrade level 10. It does not know that a reservation was
// lifted, which package certauth records at those levels.
func (s *View) inferReservation(name string) Reservation {
	// A revocation that a standby has copied says nothing of this cluster's keyspaces. But it ends
	// HadTenant like any other, so only a last owner that still exists then shows the tenant.
	revocation, isRevoked := s.FindRevocation(RevokedKeyspace, name)
	last, hasOwner := s.LastOwner(name)
	if !s.HadTenant(name) && (!isRevoked || (revocation.Origin != 0 && !hasOwner)) {
		return Reservation{Name: name}
	}
	r := Reservation{Name: name, State: NameReserved}
	if hasOwner {
		r.Lineage = last.LineageID(s.Identity.ClusterID)
	}
	return r
}

// LastOwner returns the keyspace that has had name last, if it has lost it and still exists. It is
// exported for flotilla's own packages.
func (s *View) LastOwner(name string) (*Group, bool) {
	for g := range s.Live() {
		if g.FormerName == name && g.isLastOwner() {
			return g, true
		}
	}
	return nil, false
}

// isLastOwner reports whether no keyspace has had g's former name since g. Only a tenure tells.
func (g *Group) isLastOwner() bool { return g.Last.Order != 0 && g.Last.Next == 0 }

// mayHaveLostName reports whether a group with the id first or a higher one may have had name,
// which is free. Any group that is deleted may have.
func (s *View) mayHaveLostName(name string, first wire.GroupID) bool {
	next := s.NextGroupID()
	if first >= next {
		return false
	}
	accountedFor := wire.GroupID(0)
	for g := range s.Live() {
		if g.ID >= first && g.ID < next && g.FormerName != name {
			accountedFor++
		}
	}
	return first+accountedFor < next
}

// migrateToReservations runs once, when the level rises to 10. It reserves every free name that the
// catalog remembers.
func (s *pendingView) migrateToReservations() {
	cluster := s.ClusterAccess()
	lineages := map[string]uint64{}
	for g := range s.Live() {
		if g.isLastOwner() {
			lineages[g.FormerName] = g.LineageID(s.Identity.ClusterID)
		}
	}

	// These names count as older than any that is reserved later. If they are too many, the revoked
	// ones are dropped first, since their certificates open nothing.
	orders := map[string]uint64{}
	for r := range cluster.RevokedNames.All() {
		if _, hasOwner := lineages[r.Name]; r.Origin == 0 || hasOwner {
			orders[r.Name] = 0
		}
	}
	for _, name := range cluster.Former {
		orders[name] = 1
	}

	var list []Reservation
	for _, name := range slices.Sorted(maps.Keys(orders)) {
		if _, isTaken := s.Keyspace(name); !isTaken {
			list = append(list, Reservation{Name: name, State: NameReserved, Lineage: lineages[name], order: orders[name]})
		}
	}
	cluster.Reservations = packReservations(list)
	s.putClusterAccess(cluster.withinLimit(level.Version10))
}
