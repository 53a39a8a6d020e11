package catalog

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The kinds of a Revocation.
const (
	// RevokedSerial revokes one certificate that the cluster has issued. Revocation.Name is its
	// serial number, in hexadecimal without leading zeros.
	RevokedSerial = "serial"
	// RevokedForeign revokes one certificate of another CA. Revocation.Name is the SHA-256 of its
	// signed part, in hexadecimal. The serial number would not be unique, because many CAs count
	// from 1.
	RevokedForeign = "foreign"
	// RevokedKeyspace revokes all certificates that the cluster has issued for the keyspace
	// Revocation.Name, up to and including the time Revocation.At.
	RevokedKeyspace = "keyspace"
)

// Revocation is a record in the catalog that makes all nodes refuse one certificate, or all
// certificates of one keyspace (DESIGN.md#revocations). Kind and Name together identify it.
//
// Every group in the catalog has an Access, which normally says who may use its keyspace. Group 0
// is no keyspace, and its Access stores the revocations of the whole cluster instead.
//
// How they are stored depends on the cluster's upgrade level, which says what formats all nodes
// understand:
//   - Below level 3 (View.Upgraded is false), there can be no revocations.
//   - From level 3 on, they are in the list Access.Revoked, which has at most MaxRevocations
//     entries.
//   - From level 5 on, those of the kind RevokedKeyspace are in Access.RevokedNames instead. That
//     is a compactly encoded table, which can hold many more.
type Revocation struct {
	Kind string `max:"kind"`
	Name string `max:"revoked"`
	// At is when the revocation was created. Until is when its certificates expire, after which it
	// is not needed. Both are Unix seconds.
	At, Until uint64 `max:"number"`
	// Node is the node to which the certificate belongs, if that is known.
	Node wire.NodeID
	// Note is free text that says whose certificate it is. It may be empty.
	Note string `max:"note"`
	// Origin is 0 for a revocation that was made in this cluster. A standby cluster also copies the
	// revocations of the cluster that it follows. In such a copy, Origin identifies the cluster
	// that made the revocation, by its View.HistoryHash.
	Origin uint64 `record:",optional"`
}

// UndoableNote is the Note of a keyspace's revocation that CanBeUndone. It is exported for
// flotilla's own packages.
const UndoableNote = "can be undone"

// CanBeUndone reports whether an operator may remove r.
//
// The catalog keeps one time for each name, so removing the revocation of a keyspace admits every
// certificate that was ever issued for the name. That is allowed only while r is known to be the
// name's first revocation, and the name has not passed to another tenant
// (DESIGN.md#reserved-names).
func (r Revocation) CanBeUndone() bool { return r.Kind != RevokedKeyspace || r.Note == UndoableNote }

// Final returns r in a form that cannot be undone, if it is the revocation of a keyspace. It is
// exported for flotilla's own packages.
func (r Revocation) Final() Revocation {
	if r.Kind == RevokedKeyspace && r.CanBeUndone() {
		r.Note = ""
	}
	return r
}

// String returns KIND:NAME.
func (r Revocation) String() string { return r.Kind + ":" + r.Name }

// Validate returns an error if Note is too long, Kind is unknown, or Name does not have the form
// that Kind requires.
func (r Revocation) Validate() error {
	switch {
	case len(r.Note) > MaxRevocationNote:
		return fmt.Errorf("the note of a revocation has %d bytes at most", MaxRevocationNote)
	case r.Kind == RevokedKeyspace:
		return CheckKeyspaceName(r.Name)
	case r.Kind == RevokedSerial && isSerialText(r.Name):
		return nil
	case r.Kind == RevokedForeign && isSHA256Text(r.Name):
		return nil
	}
	return fmt.Errorf("%.90q names no certificate: use serial:HEX or keyspace:NAME", r.String())
}

// isSerialText reports whether name is a hexadecimal number without leading zeros.
func isSerialText(name string) bool { return isHexName(name) && (name == "0" || name[0] != '0') }

// isSHA256Text reports whether name is a whole SHA-256 in hexadecimal.
func isSHA256Text(name string) bool { return isHexName(name) && len(name) == maxRevocationName }

// isHexName reports whether name consists of 1 to maxRevocationName hexadecimal digits in lower
// case.
func isHexName(name string) bool {
	return name != "" && len(name) <= maxRevocationName && strings.Trim(name, "0123456789abcdef") == ""
}

// Compare orders revocations by kind and name.
func (r Revocation) Compare(o Revocation) int {
	return cmp.Or(strings.Compare(r.Kind, o.Kind), strings.Compare(r.Name, o.Name))
}

// Revocations returns all revocations, sorted by kind and name. The slice must not be changed.
// Revocations decodes all of Access.RevokedNames, which may be large. Use FindRevocation to look up
// a single one.
func (s *View) Revocations() []Revocation {
	a := s.ClusterAccess()
	all := slices.AppendSeq(slices.Clip(a.Revoked), a.RevokedNames.All())
	if len(all) > len(a.Revoked) {
		slices.SortFunc(all, Revocation.Compare)
	}
	return all
}

// FindRevocation returns the revocation of this kind and name.
func (s *View) FindRevocation(kind, name string) (Revocation, bool) {
	a := s.ClusterAccess()
	i, found := slices.BinarySearchFunc(a.Revoked, Revocation{Kind: kind, Name: name}, Revocation.Compare)
	if found {
		return a.Revoked[i], true
	} else if kind != RevokedKeyspace {
		return Revocation{}, false
	}
	return a.RevokedNames.find(name)
}

// ClusterAccess returns the Access of group 0, which has the revocations as they are stored.
func (s *View) ClusterAccess() Access { return s.accessOf(wire.MetadataGroup) }

// IsSuspended reports whether group id is a keyspace that is suspended.
func (s *View) IsSuspended(id wire.GroupID) bool { return s.accessOf(id).Suspended }

// HadTenant reports whether a keyspace of this name was deleted, and its certificates have not been
// revoked since. The catalog remembers only the last maxFormerNames such deletions, and none from
// below upgrade level 3.
func (s *View) HadTenant(name string) bool {
	return slices.Contains(s.accessOf(wire.MetadataGroup).Former, name)
}

func (s *View) accessOf(id wire.GroupID) Access {
	if i, found := s.searchGroup(id); found {
		return s.Groups[i].Access
	}
	return Access{}
}

// Revoke adds a revocation. It also drops the revocations whose certificates had expired more than
// a day before the new one was created. If the new one does not fit, the outcome is RefusedInvalid.
// Result.Value then is MaxRevocations, or the limit on the bytes of Access.RevokedNames.
type Revoke struct{ Revocation Revocation }

// Unrevoke removes a revocation. From upgrade level 10 on, the outcome is RefusedInvalid for one
// that this cluster has made and that cannot be undone.
type Unrevoke struct {
	Kind string `max:"kind"`
	Name string `max:"revoked"`
}

// SetSuspended sets Access.Suspended of a keyspace. At upgrade level 8, it also ends the expiry of
// a keyspace that is set aside, if that is resumed before or after the command. From level 9 on,
// such a keyspace is immutable, and the outcome of its resumption is RefusedVersion.
type SetSuspended struct {
	ID        wire.GroupID
	Suspended bool
}

// Append implements Change.
func (c Revoke) Append(dst []byte) []byte { return appendChange(dst, kindRevoke, &c) }

// Append implements Change.
func (c Unrevoke) Append(dst []byte) []byte { return appendChange(dst, kindUnrevoke, &c) }

// Append implements Change.
func (c SetSuspended) Append(dst []byte) []byte { return appendChange(dst, kindSetSuspended, &c) }

// apply carries out the command on s, the catalog that is being changed.
func (c Revoke) apply(s *pendingView, _ wire.Term) Result {
	r := c.Revocation
	cluster := s.accessOf(wire.MetadataGroup)
	if r.Validate() != nil {
		return Result{RefusedInvalid, 0}
	}

	// Drop what has expired. without returns a copy, so cluster.Revoked may be written to below.
	cluster.Revoked = without(cluster.Revoked, func(old Revocation) bool { return expired(old.Until, r.At) })
	cluster.RevokedNames = cluster.RevokedNames.withoutExpired(r.At)
	switch i, found := slices.BinarySearchFunc(cluster.Revoked, r, Revocation.Compare); {
	case found:
		cluster.Revoked[i] = cluster.Revoked[i].mergedWith(r)
	case r.Kind == RevokedKeyspace && s.Level() >= level.Version05:
		// From level 5 on, the revocations of keyspaces have a table of their own. Its size is
		// limited in bytes. Deleting tenants may fill only maxRevokedNamesBytes of it, but an
		// explicit revocation may also use the reserve, which is kept for emergencies.
		if old, found := cluster.RevokedNames.find(r.Name); found {
			isRepeated := old.At == r.At && r.CanBeUndone()
			r = old.mergedWith(r)
			if s.reservesNames() && !isRepeated {
				r = r.Final()
			}
		} else if cluster.RevokedNames.Bytes() >= maxRevokedNamesBytes+revokedNamesReserve {
			return Result{RefusedInvalid, maxRevokedNamesBytes + revokedNamesReserve}
		}
		cluster.RevokedNames = cluster.RevokedNames.with(r)
	case len(cluster.Revoked) >= MaxRevocations:
		return Result{RefusedInvalid, MaxRevocations}
	default:
		cluster.Revoked = slices.Insert(cluster.Revoked, i, r)
	}

	if r.Kind == RevokedKeyspace {
		// Former lists only the deleted keyspaces whose certificates have not been revoked.
		cluster.Former = without(cluster.Former, func(name string) bool { return name == r.Name })
	}
	return s.putClusterAccess(cluster)
}

// mergedWith returns r merged with a later revocation of the same certificates. The result never
// revokes less than r.
func (r Revocation) mergedWith(later Revocation) Revocation {
	r.Until = max(r.Until, later.Until)
	if r.Kind == RevokedKeyspace {
		r.At = max(r.At, later.At)
	}
	if r.Origin != 0 { // a revocation that an operator made in this cluster keeps Origin 0
		r.Origin = later.Origin
	}
	return r
}

// expired reports whether a revocation with this Until can be dropped at the time now. It is kept
// for revocationMargin, a day, after its certificates have expired.
func expired(until, now uint64) bool { return until+revocationMargin < now }

// Packed converts group 0's Access from the form below upgrade level 5 to the form of level 5: it
// moves the revocations of keyspaces from Revoked to RevokedNames. It is exported for flotilla's
// own packages.
func (a Access) Packed() Access {
	// Pack the revocations of keyspaces, and leave only the other kinds in the list.
	a.RevokedNames = packNames(without(a.Revoked, func(r Revocation) bool {
		return r.Kind != RevokedKeyspace
	}))
	a.Revoked = without(a.Revoked, func(r Revocation) bool { return r.Kind == RevokedKeyspace })
	return a
}

func (c Unrevoke) apply(s *pendingView, _ wire.Term) Result {
	// The origin of a copied revocation decides whether that ends.
	if r, found := s.FindRevocation(c.Kind, c.Name); found && s.reservesNames() && r.Origin == 0 && !r.CanBeUndone() {
		return Result{RefusedInvalid, 0}
	}
	a := s.accessOf(wire.MetadataGroup)
	a.Revoked = without(a.Revoked, func(r Revocation) bool {
		return r.Kind == c.Kind && r.Name == c.Name
	})
	if c.Kind == RevokedKeyspace {
		a.RevokedNames = a.RevokedNames.without(c.Name)
	}
	return s.putClusterAccess(a)
}

func (c SetSuspended) apply(s *pendingView, term wire.Term) Result {
	isSetAside := s.StageOf(c.ID).IsSetAside()
	if isSetAside && !c.Suspended && s.recordsTenures() {
		return Result{RefusedVersion, s.Topology.Version}
	}
	r := s.changeAccess(c.ID, func(a *Access) { a.Suspended = c.Suspended })
	if r.Outcome == Done && isSetAside && s.Level() >= level.Version08 {
		Keep{ID: c.ID}.apply(s, term)
	}
	return r
}

// MayHaveForgottenNames reports whether so many keyspaces were deleted that HadTenant may miss one.
func (s *View) MayHaveForgottenNames() bool {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	return len(meta.Access.Former) >= maxFormerNames
}

// putClusterAccess replaces the Access of group 0. It refuses to do so below upgrade level 3.
func (s *pendingView) putClusterAccess(a Access) Result {
	g, found := s.FindGroup(wire.MetadataGroup)
	switch {
	case !found || !s.Upgraded:
		return Result{RefusedInvalid, 0}
	case g.Access.Equal(a):
		return Result{Unchanged, s.Topology.Version}
	}
	g.Access = a
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// without returns a copy of list without the elements for which drop is true. An empty result is
// nil, like an empty list that was read from a record.
func without[T any](list []T, drop func(T) bool) []T {
	list = slices.DeleteFunc(slices.Clone(list), drop)
	if len(list) == 0 {
		return nil
	}
	return list
}

// validClusterAccess checks a, the Access of group 0. It must not have the fields that only make
// sense for a keyspace, nor anything that the cluster's upgrade level does not allow.
func validClusterAccess(s *View, a Access) error {
	switch {
	case !s.Upgraded || a.Open || a.Suspended || len(a.Authorities) > 0:
		return errors.New("group 0 has the access of a keyspace, or has revocations in a cluster that is not upgraded")
	case !slices.IsSortedFunc(a.Revoked, Revocation.Compare):
		return errors.New("the revocations are out of order")
	case len(a.RevokedNames) > 0 && s.Level() < level.Version05:
		return errors.New("group 0 has revoked names in a cluster below level 5")
	case len(a.Reservations) > 0 && !s.reservesNames():
		return errors.New("group 0 has reservations in a cluster below level 10")
	case (a.DroppedUntil != 0 || a.LostTraces) && !s.keepsTraces():
		return errors.New("group 0 knows of forgotten names in a cluster below level 11")
	}
	return errors.Join(a.RevokedNames.validate(), a.Reservations.validate(s.Level()))
}
