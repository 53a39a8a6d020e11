package catalog

import (
	"cmp"
	"fmt"
	"strings"

	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// PrepareSwap is a step in replacing a keyspace, as a restore does. The keyspace that takes the
// place of the old one is called the successor. The steps are:
//  1. The successor is imported under a temporary name (EndImport).
//  2. PrepareSwap copies the settings of the keyspace called Name, if there is one, to the
//     successor, whose group is ID.
//  3. Swap gives the real name to the successor, and a temporary name to the old keyspace.
//
// Whichever of the two keyspaces does not have the real name is "set aside". It has Group.Until
// set, which is the time at which it is deleted, so it goes away even if the node that did the work
// has died. It is also suspended. Otherwise its users' passwords would open it, and its leases
// would expire and delete their keys.
type PrepareSwap struct {
	ID   wire.GroupID
	Name string `max:"name"`
}

// Swap gives Name to the successor ID. Old must be the group that has the name, or 0 if the name is
// free; otherwise the outcome is RefusedVersion. The old keyspace is set aside under OldName, and
// is deleted at Until. Its access and settings pass to the successor.
type Swap struct {
	ID, Old wire.GroupID
	Name    string `max:"name"`
	OldName string `max:"name"`
	Until   int64
}

// Discard deletes the keyspace ID if it is set aside under Name. Otherwise the outcome is
// RefusedVersion. So a Discard that is late, or was based on an old view, cannot delete a successor
// that has got the real name meanwhile.
type Discard struct {
	ID   wire.GroupID
	Name string `max:"name"`
}

// Append implements Change.
func (c Discard) Append(dst []byte) []byte { return appendChange(dst, kindDiscard, &c) }

// Append implements Change.
func (c PrepareSwap) Append(dst []byte) []byte { return appendChange(dst, kindPrepareSwap, &c) }

// Append implements Change.
func (c Swap) Append(dst []byte) []byte { return appendChange(dst, kindSwap, &c) }

// apply refuses the command unless ID is a keyspace, which is a group with a name, and is
// set aside.
func (c PrepareSwap) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Name == c.Name: // a late repetition, after the Swap
		return Result{Unchanged, s.Topology.Version}
	case g.Until == 0:
		return Result{RefusedInvalid, uint64(c.ID)}
	}

	id, found := s.Keyspace(c.Name)
	old, _ := s.FindGroup(id)
	// Work out on a copy what the successor would inherit from the old keyspace. Carry copies from
	// old into successor those properties that survive a restore over an existing keyspace
	// (OverLive). Wishes, the keyspace's settings, are among them.
	successor := g
	property.Tenant.Carry(property.OverLive, &successor, nil, &old)
	if !found || g.Wishes.Equal(successor.Wishes) {
		return Result{Unchanged, s.Topology.Version}
	}
	g.Wishes = successor.Wishes // only the settings: the successor stays suspended until the Swap
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// setAside returns g set aside under a temporary name.
func (g Group) setAside(name string, until int64) Group {
	g.Name = name
	g.Access = Access{Suspended: true}
	g.Until = until
	return g
}

func (c Discard) apply(s *pendingView, term wire.Term) Result {
	if g, _ := s.FindGroup(c.ID); g.Until == 0 || g.Name != c.Name {
		return Result{RefusedVersion, s.Topology.Version}
	}
	return DeleteGroup{ID: c.ID}.apply(s, term)
}

func (c Swap) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	// holder is the id of the keyspace or import that has the real name now, or 0 if the name
	// is free.
	holder, _ := s.NameHolder(c.Name)
	old, _ := s.FindGroup(holder)
	_, oldNameTaken := s.NameHolder(c.OldName)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Name == c.Name:
		return Result{Unchanged, s.Topology.Version}
	case holder != c.Old:
		return Result{RefusedVersion, s.Topology.Version}
	case oldNameTaken || holder != 0 && old.Name == "":
		// Either the temporary name is taken, or an unfinished import holds the real name. Such an
		// import is not among the groups yet, so old.Name is empty.
		return Result{RefusedName, uint64(holder)}
	// Either the successor is not set aside, or the command's own fields are invalid.
	case g.Until == 0 ||
		c.Until <= 0 ||
		CheckKeyspaceName(c.Name) != nil ||
		CheckKeyspaceName(c.OldName) != nil ||
		c.Name == c.OldName:
		return Result{RefusedInvalid, uint64(c.ID)}
	}

	// End the successor's suspension. If there is an old keyspace, copy the tenant's properties
	// from it to the successor, and set it aside.
	g.Access = Access{}
	if holder != 0 {
		property.Tenant.Carry(property.OverLive, &g, nil, &old)
		old.FormerName = cmp.Or(old.FormerName, c.Name)
		s.putGroup(old.setAside(c.OldName, c.Until))
	}
	g.Name, g.Until = c.Name, 0
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// validSwaps checks that only keyspaces are set aside (Until), and that only those have a
// FormerName.
func validSwaps(s *View) error {
	for i := range s.Groups {
		if g := &s.Groups[i]; g.Until != 0 && (g.Name == "" || !s.Upgraded) {
			return fmt.Errorf("group %d has an end, but is no keyspace of an upgraded cluster", g.ID)
		} else if g.FormerName != "" && (g.Until == 0 || CheckKeyspaceName(g.FormerName) != nil) {
			return fmt.Errorf("group %d has the former name %q, but no end, or that is no name", g.ID, g.FormerName)
		}
	}
	return nil
}

// ReplacedSuffix ends the name under which keyspace id is kept once a restore or a new copy has
// replaced it. It is exported for flotilla's own packages.
func ReplacedSuffix(id wire.GroupID) string { return fmt.Sprint("-replaced-", id) }

// IsReplaced reports whether keyspace id, which has this name, was replaced. It goes by the name,
// because a node's status has no other sign of that. It is exported for flotilla's own packages.
func IsReplaced(name string, id wire.GroupID) bool {
	return strings.HasSuffix(name, ReplacedSuffix(id))
}
