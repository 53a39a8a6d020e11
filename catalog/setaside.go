package catalog

import (
	"strings"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// A keyspace that is set aside has a temporary name, and Group.Until says when it is deleted
// (swap.go). This file has the commands that set one aside without a successor, and that end its
// expiry (ADR 0068). Both need upgrade level 8.

// Forever is the Group.Until of a keyspace that is set aside, and that only an operator deletes. No
// command takes it back. It is the last second of the year 9999, so that it is a valid time too.
const Forever = 253402300799

// SetAside is a Swap without a successor. It frees Name as a deletion does, but keeps the keyspace
// ID, suspended, as NewName. Until is when that is deleted, or Forever. If ID does not have Name,
// the outcome is RefusedVersion.
type SetAside struct {
	ID      wire.GroupID
	Name    string `max:"name"`
	NewName string `max:"name"`
	Until   int64
}

// Keep ends the expiry of the keyspace ID, which must be set aside.
type Keep struct{ ID wire.GroupID }

// Append implements Change.
func (c SetAside) Append(dst []byte) []byte { return appendChange(dst, kindSetAside, &c) }

// Append implements Change.
func (c Keep) Append(dst []byte) []byte { return appendChange(dst, kindKeep, &c) }

func (c SetAside) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	holder, newNameTaken := s.NameHolder(c.NewName)
	wellFormed := c.Until > 0 && CheckKeyspaceName(c.NewName) == nil
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Name != c.Name:
		return Result{RefusedVersion, s.Topology.Version}
	case g.Until != 0 || !wellFormed || s.Level() < level.Version08:
		return Result{RefusedInvalid, uint64(c.ID)}
	case newNameTaken:
		return Result{RefusedName, uint64(holder)}
	}

	// The tenant's certificates would open a later keyspace of this name, as after a deletion.
	s.rememberDeletedName(c.Name)
	s.forgetMissing(c.Name)
	g.FormerName = c.Name
	s.putGroup(g.setAside(c.NewName, c.Until))
	return Result{Done, s.Topology.Version}
}

func (c Keep) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Until == 0 || s.Level() < level.Version08:
		return Result{RefusedInvalid, uint64(c.ID)}
	case g.Until == Forever:
		return Result{Unchanged, s.Topology.Version}
	}
	g.Until = Forever
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

// Expires reports whether g is set aside, and may be deleted without an operator's command. A
// keyspace that is resumed may be in use, so it does not expire.
func (g *Group) Expires() bool { return g.Until != 0 && g.Until != Forever && g.Access.Suspended }

// IsKept reports whether g is set aside, and stays until an operator deletes it.
func (g *Group) IsKept() bool { return g.Until != 0 && !g.Expires() }

// AwaitsBackup reports whether g was deleted, and is set aside until the backup has its last
// changes. Until is then the time of the deletion. Resuming g ends the wait, and keeps g for good.
func (g *Group) AwaitsBackup() bool {
	return g.Expires() && g.FormerName != "" && strings.HasSuffix(g.Name, DeletedSuffix(g.ID))
}
