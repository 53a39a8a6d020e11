package catalog

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// KeyspaceKind is the kind of a group that is a keyspace. A group's kind names its state machine.
// Only a group of this kind can have a Name.
const KeyspaceKind = "keyspace"

// Keyspace is an entry in View.Names, the index that maps the name of each keyspace to its group.
type Keyspace struct {
	Name  string
	Group wire.GroupID
}

// CheckKeyspaceName returns an error unless name is a DNS label in lower case.
func CheckKeyspaceName(name string) error {
	forbidden := func(r rune) bool { return (r < 'a' || r > 'z') && (r < '0' || r > '9') && r != '-' }
	if name == "" || len(name) > maxName || strings.ContainsFunc(name, forbidden) || strings.Trim(name, "-") != name {
		return fmt.Errorf("keyspace name %+.64q: use 1 to %d of a-z, 0-9 and '-', with no '-' at either end",
			name, maxName)
	}
	return nil
}

// Keyspace returns the id of the group of the keyspace with that name, and whether there is one. It
// does not find a keyspace that is still being imported.
func (s *View) Keyspace(name string) (wire.GroupID, bool) { return findName(s.Names, name) }

// NameOf returns the name of group id, or "" if that group is not a keyspace.
func (s *View) NameOf(id wire.GroupID) string {
	if i, found := s.searchGroup(id); found {
		return s.Groups[i].Name
	}
	return ""
}

// Keyspaces returns all keyspaces, sorted by name. The slice is part of the view and must not be
// changed.
func (s *View) Keyspaces() []Keyspace { return slices.Clip(s.Names) }

// NameOwner returns the group id of the keyspace or the import that has this name.
func (s *View) NameOwner(name string) (wire.GroupID, bool) {
	for _, i := range s.Imports {
		if name != "" && i.Name == name {
			return i.ID, true
		}
	}
	return s.Keyspace(name)
}

// AwaitsVoters reports whether g is an imported keyspace that does not yet have a majority of the
// voters that it should have. An import creates the keyspace with a single voter, and sets
// Spreading while further voters are added. The keyspace must accept no command until it has that
// majority, because too few disks would hold the command.
func (s *View) AwaitsVoters(g *Group) bool {
	if !g.Spreading {
		return false
	}
	var eligible uint64
	for _, n := range s.Topology.Nodes {
		if s.Eligible(n) {
			eligible++
		}
	}
	// The keyspace should have as many voters as its replication factor says, or as there are nodes
	// that may be given replicas (eligible), if those are fewer. For example, if it should have 3
	// voters, it waits while it has 1. If it should have 4 or 5, it waits while it has up to 2.
	return uint64(len(g.Members.Voters)) <= min(s.ReplicationOf(g), eligible)/2
}

// namesOf builds the index View.Names from a table of groups.
func namesOf(groups []Group) (names []Keyspace) {
	for i := range groups {
		if g := &groups[i]; g.Name != "" {
			names = append(names, Keyspace{g.Name, g.ID})
		}
	}
	slices.SortFunc(names, compareNames)
	return names
}

// indexName updates s.Names, the index of the keyspaces by name, before g is put into the table of
// groups. An existing group changes its name only by a deletion, or by a Swap, with which a restore
// replaces a keyspace. s.Names may be shared with the published view, which others read, so it is
// copied before its first change (ownsNames).
func (s *pendingView) indexName(g *Group) {
	old, _ := s.FindGroup(g.ID)
	if old.Name == g.Name {
		return
	}
	if !s.ownsNames {
		s.Names, s.ownsNames = slices.Clone(s.Names), true
	}
	s.Names = withoutName(s.Names, old.Name)
	if g.Name != "" {
		s.Names = withName(s.Names, g.Name, g.ID)
		s.UsesKeyspaces = true
	}
}

// validName checks the name of a group or an import of the given kind. The empty name is
// always valid.
func validName(name, kind string) error {
	switch {
	case name == "":
		return nil
	case kind != KeyspaceKind:
		return fmt.Errorf("a group of kind %q has a name", kind)
	}
	return CheckKeyspaceName(name)
}

// validNames checks that no name is used twice. It also checks that UsesKeyspaces is set if there
// is a name, and that s.Spent is above 0 only in a cluster that garbage-collects tombstones.
func validNames(s *View) error {
	var names []string
	for _, k := range namesOf(s.Groups) {
		names = append(names, k.Name)
	}

	for _, i := range s.Imports {
		if i.Name != "" {
			names = append(names, i.Name)
		}
	}
	if (len(names) > 0 && !s.UsesKeyspaces) || (s.Spent > 0 && !s.sweeps()) {
		return fmt.Errorf("%d names and %d spent ids in a cluster without keyspaces", len(names), s.Spent)
	}

	slices.Sort(names)
	if twice := len(names) - len(slices.Compact(names)); twice > 0 {
		return fmt.Errorf("%d keyspaces have the name of another", twice)
	}
	return nil
}
