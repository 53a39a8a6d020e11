package catalog

import (
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// A certificate of the cluster has the name of a keyspace, and not its tenant. So it would open any
// later keyspace of that name. A name therefore stays reserved for its tenant when the keyspace
// loses it, and passes to another tenant only after the command ReuseName
// (DESIGN.md#reserved-names).
//
//	           a deletion, or SetAside              ReuseName
//	NameHeld ---------------------------> NameReserved ---------> NameLifted
//	    ^                                     |                       |
//	    +-------- the tenant returns ---------+                       |
//	    +-------- any keyspace gets the name -------------------------+
//
// NameKept takes the place of NameLifted until a ReuseName follows that revokes the certificates.

// NameState says to whom a name that no keyspace has may be given. Its values are stored.
type NameState uint8

// These are the states of a name.
const (
	// NameHeld is the state of a name that a keyspace has, or that is not known to have been used.
	NameHeld NameState = iota
	// NameReserved admits only the tenant that has had the name.
	NameReserved
	// NameLifted admits the next keyspace, whoever its tenant is.
	NameLifted
	// NameKept admits the next keyspace too, which is meant for the clients that the name has had.
	// It needs upgrade level 11.
	NameKept
)

// Reservation is what the catalog keeps about a name beyond the life of its keyspaces. It is
// exported for flotilla's own packages.
type Reservation struct {
	Name  string
	State NameState
	// Lineage identifies the tenant for which the name is or was reserved; see Group.LineageID. It
	// is 0 if the name was lost below upgrade level 10, and the keyspace is gone. The name is then
	// reserved for its last owner.
	Lineage uint64
	// OwnAfter, unless it is 0, is a Unix time. The certificates that this cluster has issued for
	// the name up to then are revoked, but not those of the keyspace's issuers (see giveName).
	OwnAfter uint64
	// order is the version of the topology at the last change. The oldest reservations are dropped
	// if there are too many.
	order uint64
	// changed is the Unix time of that change. It is 0 if that is not known, as below upgrade level
	// 11.
	changed uint64
}

// reservesNames reports whether the catalog stores reservations and provenance, and enforces them.
func (s *View) reservesNames() bool { return s.Level() >= level.Version10 }

// keepsTraces reports whether a used name leaves the table of reservations only for its next
// keyspace, or for Access.DroppedUntil.
func (s *View) keepsTraces() bool { return s.Level() >= level.Version11 }

// stamped returns r with the record that it changes now. at is in Unix milliseconds, or 0.
func (s *View) stamped(r Reservation, at int64) Reservation {
	r.order, r.changed = s.Topology.Version, 0
	if s.keepsTraces() && at > 0 {
		r.changed = uint64(at / 1000)
	}
	return r
}

// Reservation returns what the catalog keeps about name. Its State means nothing while a keyspace
// has the name. It is exported for flotilla's own packages.
func (s *View) Reservation(name string) Reservation {
	if !s.reservesNames() {
		return s.inferReservation(name)
	}
	return s.ClusterAccess().Reservations.find(name)
}

// OwnAfter returns Reservation.OwnAfter. It is exported for flotilla's own packages.
func (s *View) OwnAfter(name string) uint64 {
	return s.ClusterAccess().Reservations.find(name).OwnAfter
}

// Returns reports whether p is the provenance of the tenant for which r reserves a name. It is
// exported for flotilla's own packages.
func (s *View) Returns(r Reservation, p Provenance) bool {
	switch {
	case r.State != NameReserved:
		return false
	case r.Lineage != 0:
		return r.Lineage == p.Lineage
	}
	return p.LastBelow != 0 && p.NameOwner == ownerTag(s.Identity.ClusterID, r.Name) && !s.mayHaveLostName(r.Name, p.LastBelow)
}

// Admits reports whether r lets a keyspace with the provenance p have its name. It is exported for
// flotilla's own packages.
func (s *View) Admits(r Reservation, p Provenance) bool {
	return r.State != NameReserved || p.OtherTenant || s.Returns(r, p)
}

// refusesName reports whether a command must not give name, which is free, to the provenance p.
// Below upgrade level 10 no command is refused, because older versions apply them too.
func (s *View) refusesName(name string, p Provenance) bool {
	return s.reservesNames() && !s.Admits(s.Reservation(name), p)
}

// giveName records that the keyspace g gets its name, which was free, with the provenance p. g must
// have its tenant id. The caller stores g.
func (s *pendingView) giveName(g *Group, p Provenance) {
	if g.Name == "" || !s.reservesNames() {
		return
	}
	r := s.Reservation(g.Name)
	s.recordProvenance(g, p)

	cluster := s.ClusterAccess()
	revocation, isRevoked := cluster.RevokedNames.find(g.Name)
	isStandbyCopy := p.Follows && s.Standby().Covers(g.Name)
	switch {
	case !isRevoked || s.Returns(r, p):
		// No revocation keeps a former tenant out.
	case r.State == NameLifted && isStandbyCopy && revocation.Origin == 0:
		// The copy's tenant has had its certificates from the source all along, and needs them
		// after a failover. The revocation was meant for those that this cluster has issued. The
		// standby copies the source's revocation again before the copy gets its issuers.
		r.OwnAfter = max(r.OwnAfter, revocation.At)
		cluster.RevokedNames = cluster.RevokedNames.without(g.Name)
	case revocation.CanBeUndone():
		cluster.RevokedNames = cluster.RevokedNames.with(revocation.Final())
	}

	// The name may be one that the table has dropped, and nobody knows whose it was.
	hasClientsAlready := r.State == NameKept || s.Returns(r, p) || p.Restores || p.OtherTenant || isStandbyCopy
	if !hasClientsAlready {
		r.OwnAfter = max(r.OwnAfter, cluster.DroppedUntil)
	}
	s.putClusterAccess(cluster.withReservation(Reservation{Name: g.Name, OwnAfter: r.OwnAfter}, s.Level()))
}

// withNameReserved returns the Access of group 0 once the keyspace g has lost its name, at
// the time at in Unix milliseconds. That is 0 if it is not known.
func (s *View) withNameReserved(g *Group, at int64) Access {
	cluster := s.ClusterAccess()
	cluster.Former = withFormerName(cluster.Former, g.Name)
	if s.reservesNames() {
		r := s.Reservation(g.Name)
		r.State, r.Lineage = NameReserved, g.LineageID(s.Identity.ClusterID)
		cluster = cluster.withReservation(s.stamped(r, at), s.Level())
	}
	return cluster
}

// reserveName records that g, which is live or no keyspace, loses its name. Below upgrade level 3
// it does nothing, as older versions do.
func (s *pendingView) reserveName(g *Group, at int64) {
	if g.Name != "" && s.Upgraded {
		s.putClusterAccess(s.withNameReserved(g, at))
	}
}

// ReserveNameOf reserves the name of the keyspace g in a saved catalog that lacks g, as its
// deletion would. It changes s.Groups in place, so s must not be the view of a running node. It is
// exported for flotilla's own packages.
func (s *View) ReserveNameOf(g *Group) {
	// A temporary name of a restore was never a tenant's.
	if meta, found := s.searchGroup(wire.MetadataGroup); found && s.Upgraded && g.Stage() == stage.Live {
		s.Groups[meta].Access = s.withNameReserved(g, 0)
	}
}

// ReuseName is the command that lifts the reservation of a name. It needs upgrade level 10. If a
// keyspace or an import has the name, the outcome is RefusedName.
type ReuseName struct {
	Name string `max:"name"`
	// Remember leaves the name in the state NameLifted. Otherwise it counts as never used, and
	// takes no space.
	Remember bool
	// Keeps leaves the name in the state NameKept instead, unless it was freed for another tenant
	// by a revocation. At is the time in Unix milliseconds. Both need upgrade level 11.
	Keeps bool  `record:",optional"`
	At    int64 `record:",optional"`
}

// Append implements Change.
func (c ReuseName) Append(dst []byte) []byte { return appendChange(dst, kindReuseName, &c) }

func (c ReuseName) apply(s *pendingView, _ wire.Term) Result {
	if !s.reservesNames() || (c.Keeps && !s.keepsTraces()) || CheckKeyspaceName(c.Name) != nil {
		return Result{RefusedInvalid, 0}
	}
	if owner, isTaken := s.NameOwner(c.Name); isTaken {
		return Result{RefusedName, uint64(owner)}
	}
	r := s.Reservation(c.Name)
	_, isRevoked := s.FindRevocation(RevokedKeyspace, c.Name)
	switch {
	case r.State == NameLifted && (!c.Keeps || isRevoked), r.State == NameKept && c.Keeps:
		return Result{Unchanged, s.Topology.Version}
	case c.Keeps:
		r.State = NameKept
		r = s.stamped(r, c.At)
	case c.Remember:
		r.State = NameLifted
		r = s.stamped(r, c.At)
	default:
		r = Reservation{Name: c.Name, OwnAfter: r.OwnAfter}
	}
	return s.putClusterAccess(s.ClusterAccess().withReservation(r, s.Level()))
}
