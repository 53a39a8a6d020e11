package catalog

import (
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// A program may give a name to a group of one of its own kinds. That name is Group.PlainName. A
// group gets it when it is created, or as the successor of a named group, and keeps it until it is
// deleted. These names are separate from those of keyspaces (DESIGN.md#named-groups).

// CheckGroupName returns an error unless a new group may have this name.
func CheckGroupName(name string) error {
	isUnprintable := func(r rune) bool { return !unicode.IsPrint(r) }
	if !isStorableName(name) || strings.ContainsFunc(name, isUnprintable) || strings.TrimSpace(name) != name {
		return fmt.Errorf("group name %+.64q: use 1 to %d bytes of printable UTF-8, with no space at either end",
			name, maxPlainName)
	}
	return nil
}

// isStorableName is the part of CheckGroupName that group 0 enforces. All replicas must decide
// alike, and which characters are printable depends on the version of Go.
func isStorableName(name string) bool {
	return name != "" &&
		len(name) <= maxPlainName &&
		utf8.ValidString(name) &&
		!strings.ContainsFunc(name, unicode.IsControl)
}

// NamedGroup returns the id of the group whose PlainName is name, and whether there is one.
func (s *View) NamedGroup(name string) (wire.GroupID, bool) { return s.PlainNames.find(name) }

// NamedGroups returns the named groups of a kind, sorted by name. The caller must not modify them.
func (s *View) NamedGroups(kind string) (groups []*Group) {
	for g := range s.Live() {
		if g.PlainName != "" && g.Kind == kind {
			groups = append(groups, g)
		}
	}
	slices.SortFunc(groups, func(a, b *Group) int { return strings.Compare(a.PlainName, b.PlainName) })
	return groups
}

// replaceNamed deletes the named group old, and gives its name and its settings to the group id.
func (s *pendingView) replaceNamed(old Group, id wire.GroupID) Result {
	next, found := s.FindGroup(id)
	isVacant := found && !next.Deleted && id != wire.MetadataGroup && next.PlainName == ""
	if old.PlainName == "" || !isVacant || next.Kind != old.Kind || slices.Contains(s.Routing.Shards[:], id) {
		return Result{RefusedInvalid, uint64(id)}
	}
	next.PlainName, next.NamedAt, next.Settings = old.PlainName, old.NamedAt, old.Settings
	s.putGroup(Group{ID: old.ID, Deleted: true})
	s.putGroup(next)
	return Result{Done, s.Topology.Version}
}

// validPlainName checks the fields that only a named group has.
func (s *View) validPlainName(g *Group) error {
	switch {
	case g.PlainName == "" && g.NamedAt == 0:
		return nil
	case s.Level() < level.Version11 || g.ID == wire.MetadataGroup || g.Kind == KeyspaceKind:
		return fmt.Errorf("group %d of kind %q cannot be a named group at upgrade level %d", g.ID, g.Kind, s.Level())
	case !isStorableName(g.PlainName):
		return fmt.Errorf("group %d has the invalid name %+.64q", g.ID, g.PlainName)
	}
	return nil
}

// validPlainNames checks all named groups, and that no two have the same name.
func validPlainNames(s *View) error {
	owners := map[string]wire.GroupID{}
	for g := range s.Live() {
		if err := s.validPlainName(g); err != nil {
			return err
		}
		if g.PlainName == "" {
			continue
		}
		if other, taken := owners[g.PlainName]; taken {
			return fmt.Errorf("groups %d and %d have the same name", other, g.ID)
		}
		owners[g.PlainName] = g.ID
	}
	return nil
}
