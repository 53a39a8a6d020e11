package catalog

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Access says who may use a keyspace, in addition to the holders of certificates that the cluster
// itself has issued. The zero value admits no additional callers. Access is stored in the
// keyspace's Group, so it is deleted with the keyspace, and a later keyspace of the same name does
// not inherit it.
//
// Group 0 is no keyspace, but has an Access too. It uses only the fields that hold the
// revocations and the used names of the whole cluster.
//
// The upgrade level says which formats all nodes of the cluster understand. An Access may be set
// only from level 3 on (View.Upgraded).
type Access struct {
	// Open admits callers without a certificate, as long as etcd's authentication (Auth) is off in
	// the keyspace.
	Open bool
	// Authorities are the CAs whose client certificates the keyspace accepts, sorted and distinct.
	Authorities []Authority `max:"authorities" binary:"authority"`
	// Suspended keeps every client of the keyspace out, whatever its certificate.
	Suspended bool `record:",optional"`

	// Revoked has the revocations of certificates, sorted by kind and name. It is set only in group
	// 0. From upgrade level 5 on, those that concern all certificates of a keyspace go into
	// RevokedNames instead.
	Revoked []Revocation `max:"revocations" record:",optional"`
	// Former lists the names of deleted keyspaces whose certificates have not been revoked, in the
	// order of their deletion. It is set only in group 0.
	Former []string `max:"former" binary:"name" record:",optional"`

	// Issuers are other flotilla clusters. The keyspace accepts the certificates that they have
	// issued for a keyspace of its name. Group 0 has no issuers.
	Issuers []Issuer `max:"authorities" record:",optional"`
	// RevokedNames has the names of keyspaces whose certificates are revoked; see Revoked. It is
	// set only in group 0.
	RevokedNames RevokedNames `binary:"page" record:",optional"`
	// Reservations says for which tenants the names of deleted keyspaces are reserved. It is set
	// only in group 0, from upgrade level 10 on.
	Reservations Reservations `binary:"page" record:",optional"`
	// DroppedUntil is a Unix time by which all names that Reservations has dropped had lost their
	// keyspaces, or 0 if it has dropped none. It is set only in group 0, from upgrade level 11 on.
	DroppedUntil uint64 `record:",optional"`
	// LostTraces says that the cluster may have forgotten a used name before it reached upgrade
	// level 11. It is set only in group 0.
	LostTraces bool `record:",optional"`
}

// Authority is the certificate of a CA, in DER. The catalog never parses it, because replicas that
// were built with different versions of Go must agree on what a command does.
type Authority string

// Fingerprint returns the SHA-256 of the certificate.
func (a Authority) Fingerprint() [32]byte { return sha256.Sum256([]byte(a)) }

// IsZero reports whether a is the zero value.
func (a Access) IsZero() bool { return a.Equal(Access{}) }

// Equal reports whether a and b let the same callers in.
func (a Access) Equal(b Access) bool {
	return a.Open == b.Open && equalLists(a.Authorities, b.Authorities) && a.Suspended == b.Suspended &&
		equalLists(a.Revoked, b.Revoked) && equalLists(a.Former, b.Former) && equalLists(a.Issuers, b.Issuers) &&
		equalLists(a.RevokedNames, b.RevokedNames) && equalLists(a.Reservations, b.Reservations) &&
		a.DroppedUntil == b.DroppedUntil && a.LostTraces == b.LostTraces
}

// isOfCluster reports whether a has a field that only group 0 may have.
func (a Access) isOfCluster() bool {
	return len(a.Revoked)+len(a.Former)+len(a.RevokedNames)+len(a.Reservations) > 0 ||
		a.DroppedUntil != 0 || a.LostTraces
}

// IsOpen reports whether group id is a keyspace that is marked as open.
func (s *View) IsOpen(id wire.GroupID) bool {
	i, found := s.searchGroup(id)
	return found && s.Groups[i].Access.Open
}

// The commands below identify the keyspace by its group id, so a delayed command never changes a
// later keyspace of the same name.

// Trust is the command that adds CAs to those that a keyspace trusts. If that would exceed a limit,
// the outcome is RefusedInvalid, and Result.Value is that limit: MaxAuthorities or MaxTrustBytes.
type Trust struct {
	ID          wire.GroupID
	Authorities []Authority `max:"authorities" binary:"authority"`
}

// Distrust is the command that removes the CAs with these fingerprints from a keyspace's
// Authorities and Issuers. If Fingerprints is empty, it removes all.
type Distrust struct {
	ID           wire.GroupID
	Fingerprints [][32]byte `max:"authorities"`
}

// SetOpen sets Access.Open of a keyspace.
type SetOpen struct {
	ID   wire.GroupID
	Open bool
}

// Append implements Change.
func (c Trust) Append(dst []byte) []byte { return appendChange(dst, kindTrust, &c) }

// Append implements Change.
func (c Distrust) Append(dst []byte) []byte { return appendChange(dst, kindDistrust, &c) }

// Append implements Change.
func (c SetOpen) Append(dst []byte) []byte { return appendChange(dst, kindSetOpen, &c) }

func (c Trust) apply(s *pendingView, _ wire.Term) Result {
	return s.changeAccess(c.ID, func(a *Access) {
		// The union of both lists, sorted.
		a.Authorities = slices.Compact(slices.Sorted(slices.Values(slices.Concat(a.Authorities, c.Authorities))))
	})
}

func (c Distrust) apply(s *pendingView, _ wire.Term) Result {
	return s.changeAccess(c.ID, func(a *Access) {
		named := func(ca Authority) bool {
			return len(c.Fingerprints) == 0 || slices.Contains(c.Fingerprints, ca.Fingerprint())
		}
		a.Authorities = without(a.Authorities, named)
		a.Issuers = without(a.Issuers, func(i Issuer) bool { return named(i.CA) })
	})
}

func (c SetOpen) apply(s *pendingView, _ wire.Term) Result {
	return s.changeAccess(c.ID, func(a *Access) { a.Open = c.Open })
}

// changeAccess calls edit on a copy of the Access of the keyspace id, and stores the copy in s if
// it is within the limits. s is the catalog that is being changed. After a success, Result.Value is
// the version of the topology. If a limit is exceeded, it is that limit.
func (s *pendingView) changeAccess(id wire.GroupID, edit func(*Access)) Result {
	g, _ := s.FindGroup(id)
	// Only a keyspace has a name. So the group is no keyspace, or does not exist.
	if g.Name == "" {
		return Result{RefusedUnknown, uint64(id)}
	}

	was := g.Access
	edit(&g.Access)
	switch {
	case !s.Upgraded:
		// The cluster is below upgrade level 3, where keyspaces have no Access.
		return Result{RefusedInvalid, 0}
	case g.Access.Equal(was):
		return Result{Unchanged, s.Topology.Version}
	case len(g.Access.Authorities) > MaxAuthorities:
		return Result{RefusedInvalid, MaxAuthorities}
	case s.trustBytes()-was.bytes()+g.Access.bytes() > MaxTrustBytes:
		return Result{RefusedInvalid, MaxTrustBytes}
	}
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// bytes returns how much a counts towards MaxTrustBytes.
func (a Access) bytes() (n int) {
	for _, ca := range a.Authorities {
		n += len(ca)
	}
	for _, issuer := range a.Issuers {
		n += len(issuer.Cluster) + len(issuer.CA)
	}
	return n
}

// trustBytes returns how much of MaxTrustBytes all keyspaces use together.
func (s *View) trustBytes() (n int) {
	for i := range s.Groups {
		n += s.Groups[i].Access.bytes() + s.Groups[i].Last.Access.bytes()
	}
	return n
}

// validAccess checks that only keyspaces and group 0 have an Access, and only from upgrade level 3
// on. Older versions would ignore an Access, and so admit the wrong callers. The level prevents
// that, because they refuse to read the state of a cluster at level 3.
func validAccess(s *View) error {
	for i := range s.Groups {
		switch g := &s.Groups[i]; {
		case g.Access.IsZero():
			// An empty Access is valid in every group.
		case g.ID == wire.MetadataGroup:
			if err := validClusterAccess(s, g.Access); err != nil {
				return err
			}
		case g.Access.isOfCluster():
			return fmt.Errorf("group %d has revocations, which only group 0 has", g.ID)
		case g.Name == "" || !s.Upgraded:
			return fmt.Errorf("group %d has access rules, but is not a keyspace of an upgraded cluster", g.ID)
		case !slices.IsSorted(g.Access.Authorities):
			return fmt.Errorf("group %d: its CAs are out of order", g.ID)
		}
	}
	return nil
}
