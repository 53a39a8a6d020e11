package catalog

import (
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// Forever is the Group.Until of a keyspace that is set aside, and that only an operator deletes. It
// is the last second of the year 9999, so that it is a valid time too.
const Forever = stage.Forever

// Stage returns where the keyspace g is in its life. It is exported for flotilla's own packages.
func (g *Group) Stage() stage.Stage {
	return stage.Of(stage.Row{
		ID:         g.ID,
		Name:       g.Name,
		FormerName: g.FormerName,
		Until:      g.Until,
		Suspended:  g.Access.Suspended,
		Deleted:    g.Deleted,
	})
}

// StageOf is Group.Stage for the group id, which may also be an import, or be deleted so long ago
// that it has no row. It is exported for flotilla's own packages.
func (s *View) StageOf(id wire.GroupID) stage.Stage {
	if i, found := s.searchGroup(id); found {
		return s.Groups[i].Stage()
	}
	if i, found := s.FindImport(id); found && i.Name != "" {
		return stage.Importing
	}
	if s.Swept(id) {
		return stage.Deleted
	}
	return stage.None
}

// OwnName returns the name that the keyspace g has, or had last before it was set aside. The backup
// stores g under that name. It is exported for flotilla's own packages.
func (g *Group) OwnName() string {
	if g.Stage().HasLostName() {
		return g.FormerName
	}
	return g.Name
}

// Expires reports whether g is set aside, and may be deleted without an operator's command. A
// keyspace that is resumed may be in use, so it does not expire.
func (g *Group) Expires() bool { return g.Stage().IsSetAside() && !g.Stage().IsKept() }

// IsKept reports whether g is set aside, and stays until an operator deletes it.
func (g *Group) IsKept() bool { return g.Stage().IsKept() }

// AwaitsBackup reports whether g was deleted, and is set aside until the backup has its last
// changes. Until is then the time of the deletion.
func (g *Group) AwaitsBackup() bool { return g.Stage() == stage.Deleting }

// ReplacedSuffix returns the suffix of the name under which keyspace id is kept once a restore or a
// new copy has replaced it. It is exported for flotilla's own packages.
func ReplacedSuffix(id wire.GroupID) string { return stage.ReplacedSuffix(id) }

// DeletedSuffix returns the suffix of the name under which the deleted keyspace id awaits the
// backup. It is exported for flotilla's own packages.
func DeletedSuffix(id wire.GroupID) string { return stage.DeletedSuffix(id) }
