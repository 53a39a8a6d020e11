package catalog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Standby declares that this cluster is the standby of another cluster, its source
// (server/link/DESIGN.md#standby-clusters). The zero value declares nothing. The catalog only
// stores the declaration; package server/link/standby checks it and acts on it. It holds no secret.
type Standby struct {
	// Of has the URLs of the source's etcd ports.
	Of []string `max:"urls" binary:"text" json:"of,omitzero"`
	// Credentials is the path of a directory with the credentials for the source, which every node
	// must have. It may be empty.
	Credentials string `max:"text" json:"credentials,omitzero"`
	// Keyspaces selects the source's keyspaces to follow, and Except excludes some of them. Both
	// are patterns of names, in which * stands for any characters and ? for one. If Keyspaces is
	// empty, all are selected.
	Keyspaces []string `max:"patterns" binary:"name" json:"keyspaces,omitzero"`
	Except    []string `max:"patterns" binary:"name" json:"except,omitzero"`
	// HistoryHash is the source's View.HistoryHash, a number that identifies its history, as this
	// cluster last accepted it. If the source reports another number, it was rebuilt or restored.
	HistoryHash uint64 `json:"life,string,omitzero"`
}

// IsZero reports whether s declares nothing.
func (s Standby) IsZero() bool { return s.Equal(Standby{}) }

// Equal reports whether all fields of s and o are equal.
func (s Standby) Equal(o Standby) bool {
	return equalLists(s.Of, o.Of) &&
		s.Credentials == o.Credentials &&
		equalLists(s.Keyspaces, o.Keyspaces) &&
		equalLists(s.Except, o.Except) &&
		s.HistoryHash == o.HistoryHash
}

// Covers reports whether the source's keyspace of this name is to be followed.
func (s Standby) Covers(name string) bool {
	matches := func(pattern string) bool {
		matched, _ := path.Match(pattern, name) // Check allows no malformed pattern
		return matched
	}
	return len(s.Of) > 0 &&
		(len(s.Keyspaces) == 0 || slices.ContainsFunc(s.Keyspaces, matches)) &&
		!slices.ContainsFunc(s.Except, matches)
}

// Check returns why s cannot be stored, or nil.
func (s Standby) Check() error {
	switch {
	case s.IsZero():
		return nil
	case len(s.Of) == 0 || len(s.Of) > maxURLs:
		return fmt.Errorf("name 1 to %d etcd ports of the source", maxURLs)
	case len(s.Keyspaces) > maxPatterns || len(s.Except) > maxPatterns:
		return fmt.Errorf("a list has %d patterns at most", maxPatterns)
	case len(s.Credentials) > maxText ||
		slices.ContainsFunc(s.Of, func(url string) bool { return url == "" || len(url) > maxText }):
		return fmt.Errorf("a URL or a path has 1 to %d bytes", maxText)
	}

	for _, pattern := range slices.Concat(s.Keyspaces, s.Except) {
		// A pattern is valid if it becomes a valid name when each wildcard is replaced by a letter.
		if CheckKeyspaceName(strings.NewReplacer("*", "x", "?", "x").Replace(pattern)) != nil {
			return fmt.Errorf("the pattern %+.64q can match no keyspace: use a name, with * for any characters and ? for one",
				pattern)
		}
	}
	return nil
}

// Standby returns the cluster's declaration, which is stored in the entry of group 0
// (MetadataGroup).
func (s *View) Standby() Standby {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Standby
	}
	return Standby{}
}

// HistoryHash returns a number that identifies the history of this catalog, and is never 0. A
// standby compares it with Standby.HistoryHash to notice that its source was rebuilt or restored.
// It changes whenever the catalog may have lost changes, because it is a hash of three things:
//   - The cluster's id. It differs in a restored cluster.
//   - The epoch of the last recovery of group 0.
//   - The generation of the first registered node, which identifies its data directory. A cluster
//     that was bootstrapped again with the same flags has the same id, but another generation.
//
// So the history hash also changes if the first node gets a new disk, although nothing is lost
// then. That errs on the safe side.
func (s *View) HistoryHash() uint64 {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	id := s.Identity.ClusterID
	b := binary.BigEndian.AppendUint64(id[:], uint64(meta.Recovery.Epoch))
	if i := slices.IndexFunc(s.Topology.Nodes, func(n Node) bool { return n.Generation != 0 }); i >= 0 {
		b = binary.BigEndian.AppendUint64(b, uint64(s.Topology.Nodes[i].Generation))
	}
	return hashedID(b)
}

// PausesLink reports whether the link that copies a source's keyspace into keyspace id must pause.
// That is so while keyspace id is suspended, with one exception.
//
// The link goes on if the standby's declaration covers the keyspace. The suspension here then only
// mirrors a suspension at the source. The suspended tenant's data must still be copied, so that it
// can take part in a failover.
func (s *View) PausesLink(id wire.GroupID) bool {
	return s.IsSuspended(id) && !s.Standby().Covers(s.NameOf(id))
}

// SetStandby is the change that replaces the declaration with Standby. Was is the declaration that
// the caller has read. If the stored one has changed since, the result is RefusedVersion. Clusters
// below upgrade level 5 refuse the change.
type SetStandby struct{ Was, Standby Standby }

// Append implements Change.
func (c SetStandby) Append(dst []byte) []byte { return appendChange(dst, kindSetStandby, &c) }

func (c SetStandby) apply(s *pendingView, _ wire.Term) Result {
	g, found := s.FindGroup(wire.MetadataGroup)
	switch {
	case !found || s.Level() < level.Version05 || c.Standby.Check() != nil:
		return Result{RefusedInvalid, 0}
	case g.Standby.Equal(c.Standby):
		return Result{Unchanged, s.Topology.Version}
	case !g.Standby.Equal(c.Was):
		return Result{RefusedVersion, s.Topology.Version}
	}
	g.Standby = c.Standby
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// Issuer is a CA of another flotilla cluster. A keyspace that lists it in Access.Issuers accepts
// the certificates which that cluster has issued for the keyspace's name, with the role that each
// names. It accepts no other certificate of the CA, so none of an administrator or a node.
type Issuer struct {
	// Cluster is the name in those certificates. One CA may sign for several clusters.
	Cluster string    `max:"text"`
	CA      Authority `max:"authority"`
	// After is the Reservation.OwnAfter of the keyspace's name in that cluster. The certificates
	// that were issued until then are a former tenant's. It needs upgrade level 10.
	After uint64 `record:",optional"`
	// Until, unless it is 0, is the Unix time at which that cluster has given up the name. The
	// certificates that were issued later may be its next tenant's. It needs upgrade level 10.
	Until uint64 `record:",optional"`
}

// HasTimes reports whether i has a field that needs upgrade level 10.
func (i Issuer) HasTimes() bool { return i.After != 0 || i.Until != 0 }

// IsSameCA reports whether i and o are the same CA of the same cluster.
func (i Issuer) IsSameCA(o Issuer) bool { return i.Cluster == o.Cluster && i.CA == o.CA }

// Issuers returns the issuers of the keyspace with this name. The slice is part of the view and
// must not be changed.
func (s *View) Issuers(keyspace string) []Issuer {
	id, _ := s.Keyspace(keyspace) // an unknown name gives group 0, which has no issuers
	return slices.Clip(s.accessOf(id).Issuers)
}

// SetIssuers is the change that replaces the issuers of keyspace ID. Their number and size have the
// same limits as the CAs that a keyspace trusts through the change Trust.
type SetIssuers struct {
	ID      wire.GroupID
	Issuers []Issuer `max:"authorities"`
}

// Append implements Change.
func (c SetIssuers) Append(dst []byte) []byte { return appendChange(dst, kindSetIssuers, &c) }

func (c SetIssuers) apply(s *pendingView, _ wire.Term) Result {
	if s.Level() < level.Version05 {
		return Result{RefusedInvalid, 0}
	}
	return s.changeAccess(c.ID, func(a *Access) { a.Issuers = c.Issuers })
}

// validStandby checks the invariants of the declarations and issuers in a view. Both need upgrade
// level 5. Only group 0 may have a declaration, and only other groups may have issuers.
func validStandby(s *View) error {
	for i := range s.Groups {
		switch g := &s.Groups[i]; {
		case g.Standby.IsZero() && len(g.Access.Issuers) == 0:
			// A group with neither is always valid.
		case s.Level() < level.Version05:
			return fmt.Errorf("group %d has a standby or issuers in a cluster below level 5", g.ID)
		case g.ID == wire.MetadataGroup && len(g.Access.Issuers) > 0:
			return errors.New("group 0 has issuers")
		case g.ID != wire.MetadataGroup && !g.Standby.IsZero():
			return fmt.Errorf("group %d has a standby, which only group 0 has", g.ID)
		}
	}
	return nil
}
