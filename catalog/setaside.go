package catalog

import (
	"strings"

	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// A keyspace that is set aside has a temporary name, and Group.Until says when it is deleted
// (swap.go). This file has the commands that set one aside without a successor, and that end its
// expiry (server/keyspaces/DESIGN.md#freeing-a-name). Both need upgrade level 8.

// SetAside is a Swap without a successor. It frees Name as a deletion does, but keeps the keyspace
// ID, suspended, as NewName. Until is when that is deleted, or Forever. If ID does not have Name,
// the outcome is RefusedVersion.
//
// If NewName has the DeletedSuffix, the command begins a deletion, and Until is the time of that.
// From upgrade level 9 on, it does so also for a keyspace that is set aside already.
type SetAside struct {
	ID      wire.GroupID
	Name    string `max:"name"`
	NewName string `max:"name"`
	Until   int64
	// At becomes Tenure.Ended, from upgrade level 9 on.
	At int64 `record:",optional"`
	// SparesKept says that no operator has asked for the deletion. If the keyspace is kept, the
	// outcome is then RefusedVersion.
	SparesKept bool `record:",optional"`
	// Revision and AuthRevision become those of the Tenure, if the command begins a deletion. They
	// need upgrade level 11.
	Revision     int64 `record:",optional"`
	AuthRevision int64 `record:",optional"`
}

// Keep ends the expiry of the keyspace ID, which must be set aside. It also takes back a deletion
// that waits for the backup.
type Keep struct{ ID wire.GroupID }

// Append implements Change.
func (c SetAside) Append(dst []byte) []byte { return appendChange(dst, kindSetAside, &c) }

// Append implements Change.
func (c Keep) Append(dst []byte) []byte { return appendChange(dst, kindKeep, &c) }

func (c SetAside) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	owner, newNameTaken := s.NameOwner(c.NewName)
	wellFormed := c.Until > 0 && CheckKeyspaceName(c.NewName) == nil
	isLive := g.Stage() == stage.Live
	isDeletion := s.recordsTenures() && strings.HasSuffix(c.NewName, stage.DeletedSuffix(c.ID)) && c.Until != Forever
	keepsItsName := isDeletion && !isLive && owner == c.ID
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Name != c.Name || (c.SparesKept && g.IsKept()):
		return Result{RefusedVersion, s.Topology.Version}
	case (!isLive && !isDeletion) || !wellFormed || s.Level() < level.Version08:
		return Result{RefusedInvalid, uint64(c.ID)}
	case newNameTaken && !keepsItsName:
		return Result{RefusedName, uint64(owner)}
	}

	if isLive {
		s.reserveName(&g, c.At)
		s.forgetMissing(c.Name)
	}
	g = s.endTenure(g, c.At)
	if isDeletion {
		g.Last.Revision = max(g.Last.Revision, c.Revision)
		g.Last.AuthRevision = max(g.Last.AuthRevision, c.AuthRevision)
		s.putGroup(s.deleting(g, c.NewName, c.Until))
	} else {
		s.putGroup(g.setAside(c.NewName, c.Until))
	}
	return Result{Done, s.Topology.Version}
}

func (c Keep) apply(s *pendingView, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case !g.Stage().IsSetAside() || g.Last.NeedsNoBackup || s.Level() < level.Version08:
		return Result{RefusedInvalid, uint64(c.ID)}
	case g.Until == Forever:
		return Result{Unchanged, s.Topology.Version}
	}
	g.Until = Forever
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}
