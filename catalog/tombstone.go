package catalog

import (
	"slices"
	"sort"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The id of a deleted group never comes back. At first a tombstone in the table records that. In a
// cluster with keyspaces they are garbage-collected, and View.Spent stands in for them: when the
// table is full, and from level 5 on long before. Other clusters may have nodes that do not know
// View.Spent, so they keep their tombstones.

// At each sweepEvery-th id, the tombstones go if they are 1/sweepShare of the table. Counting them
// for each new group would take quadratic time. Both numbers decide what a command does, so only a
// new upgrade level can change them.
const sweepEvery, sweepShare = 32, 8

// Swept reports whether id is of a deleted group whose tombstone was garbage-collected. View.Spent
// bounds such ids.
func (s *View) Swept(id wire.GroupID) bool {
	if id >= s.Spent {
		return false
	}
	_, listed := s.searchGroup(id)
	_, importing := s.searchImport(id)
	return !listed && !importing && !s.skipped(id)
}

// collectable reports whether g is a tombstone for which View.Spent can stand in. Among skipped
// ids, only the tombstone tells a deleted group from an unknown one.
func (s *View) collectable(g *Group) bool { return g.Deleted && !s.skipped(g.ID) }

// RoomForGroups returns how many more groups can be created. Until the first keyspace is created,
// deleted groups keep their rows.
func (s *View) RoomForGroups() int { return s.freeRows() + s.collectableRows() }

func (s *View) collectableRows() (n int) {
	if s.UsesKeyspaces {
		below, _ := s.searchGroup(s.nextGroupID())
		for i := range below {
			if s.collectable(&s.Groups[i]) {
				n++
			}
		}
	}
	return n
}

// sweepDue reports whether the tombstones are garbage-collected before the next group is added.
// Each change of a group copies the table, so with tombstones it would cost more for each past
// tenant. Versions before 0.5 sweep only a full table, and all nodes must agree.
func (s *View) sweepDue() bool {
	if s.freeRows() <= 0 {
		return s.RoomForGroups() > 0
	}
	next := s.nextGroupID() // Spent must rise, because that is how ChangedSince notices a sweep
	return s.Level() >= level.Version05 &&
		next%sweepEvery == 0 &&
		next > s.Spent &&
		s.collectableRows()*sweepShare >= len(s.Groups)
}

func (s *View) freeRows() int { return maxGroups - len(s.Groups) - len(s.Imports) }

// ensureCapacity reports whether the table has capacity for one more group. It garbage-collects the
// tombstones if that is due.
func (s *pendingView) ensureCapacity() bool {
	if s.sweepDue() {
		s.Spent = s.nextGroupID()
		s.ownGroups()
		s.Groups = slices.Clip(slices.DeleteFunc(s.Groups, func(g Group) bool {
			return s.collectable(&g) && g.ID < s.Spent
		}))
	}
	return s.freeRows() > 0
}

// nextGroupID returns the lowest id that no group or import can ever have had.
func (s *View) nextGroupID() wire.GroupID {
	rowsBelow := func(id wire.GroupID) int {
		groups, _ := s.searchGroup(id)
		imports, _ := s.searchImport(id)
		return groups + imports
	}
	first := max(s.Spent, s.Recovery().FirstFree)
	skipped := rowsBelow(first)
	// Ids are distinct, so one of the first n+1 is free exactly if at most n rows are in
	// that range.
	return first + wire.GroupID(sort.Search(len(s.Groups)+len(s.Imports), func(n int) bool {
		return rowsBelow(first+wire.GroupID(n+1))-skipped <= n
	}))
}
