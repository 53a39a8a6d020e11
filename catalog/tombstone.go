package catalog

import (
	"slices"
	"sort"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// The id of a deleted group is never used again, so the catalog must remember which ids were used.
// At first the group's row stays in the table of groups, marked as deleted. Such a row is a
// tombstone.
//
// The table has a limited number of rows, so tombstones are garbage-collected ("swept"). That
// happens when the table is full, and from upgrade level 5 on much earlier. A sweep raises
// View.Spent to the next free id, and removes the tombstones below it. From then on, an id below
// View.Spent that has no row belongs to a deleted group. There are two exceptions:
//   - An import that is under way has no row yet. Its id is reserved in View.Imports.
//   - A recovery of group 0 skips a range of ids, which the lost nodes may have given out. Nothing
//     is known about an id in that range that has no row (View.skippedByRecovery). A restore of
//     the whole cluster skips a range too (restoredids.go).
//
// All replicas must sweep alike, and versions before 0.6 sweep only in a cluster that has had a
// keyspace (View.UsesKeyspaces). So any other cluster sweeps only from upgrade level 6 on.

// Before the table is full, a sweep is considered only when the next group id is a multiple of
// sweepEvery, because counting the tombstones for each new group would take quadratic time. The
// sweep then happens if the table has at least one tombstone for every rowsPerTombstone rows. All
// replicas of the catalog must sweep at the same command, so only a new upgrade level can change
// these numbers.
const sweepEvery, rowsPerTombstone = 32, 8

// Swept reports whether id is that of a deleted group whose tombstone was garbage-collected.
func (s *View) Swept(id wire.GroupID) bool {
	if id >= s.Spent {
		return false
	}
	_, listed := s.searchGroup(id)
	_, importing := s.searchImport(id)
	return !listed && !importing && !s.skippedByRecovery(id)
}

// collectable reports whether g is a tombstone that a sweep may remove. A tombstone among the ids
// that forks skip must stay, because there an id without a row counts as unknown and not as
// deleted.
func collectable(g *Group, forks []Fork) bool { return g.Deleted && !anySkips(forks, g.ID) }

// sweeps reports whether the cluster garbage-collects tombstones at all.
func (s *View) sweeps() bool { return s.UsesKeyspaces || s.Level() >= level.Version06 }

// RoomForGroups returns how many more groups can be created. It counts the free rows, and the
// tombstones that a sweep would remove.
func (s *View) RoomForGroups() int { return s.freeRows() + s.collectableRows() }

// collectableRows counts the tombstones that a sweep would remove now. Those above the next free id
// stay, because a sweep raises View.Spent only up to that id.
func (s *View) collectableRows() (n int) {
	if s.sweeps() {
		below, _ := s.searchGroup(s.NextGroupID())
		forks, _ := s.forksAfterSweep()
		for i := range below {
			if collectable(&s.Groups[i], forks) {
				n++
			}
		}
	}
	return n
}

// sweepDue reports whether the tombstones are to be swept before the next group is added.
//
// A full table is swept if that frees any rows. It is also swept earlier, because each change of a
// group copies the whole table, so that every tombstone makes changes slower. Versions before 0.5
// sweep only a full table, and all nodes must agree, so early sweeps need level 5.
func (s *View) sweepDue() bool {
	if s.freeRows() <= 0 {
		return s.RoomForGroups() > 0
	}
	// A sweep sets Spent to next. Sweep only if that raises Spent, because View.ChangedSince
	// notices a sweep only by that rise.
	next := s.NextGroupID()
	hasPickedEnough := s.Level() >= level.Version05 && next%sweepEvery == 0 && next > s.Spent
	return (hasPickedEnough || s.hasOpenRangeToSweep()) &&
		s.collectableRows()*rowsPerTombstone >= len(s.Groups)
}

func (s *View) freeRows() int { return maxGroups - len(s.Groups) - len(s.Imports) }

// ensureCapacity reports whether the table has capacity for one more group. It garbage-collects the
// tombstones if that is due.
func (s *pendingView) ensureCapacity() bool {
	if s.sweepDue() {
		s.sweep()
	}
	return s.freeRows() > 0
}

func (s *pendingView) sweep() {
	spent := s.NextGroupID()
	forks, changed := s.forksAfterSweep()
	if changed {
		meta, _ := s.FindGroup(wire.MetadataGroup)
		meta.Recovery.Forks = forks
		s.putGroup(meta)
		// The cluster may have picked no id since the last sweep, but Spent must rise.
		spent = max(spent, s.Spent+1)
	}
	s.Spent = spent
	// The table is shared with the previous view until ownGroups makes it writable.
	s.ownGroups()
	s.Groups = slices.Clip(slices.DeleteFunc(s.Groups, func(g Group) bool {
		return collectable(&g, forks) && g.ID < s.Spent
	}))
}

// NextGroupID returns the lowest id that is certain never to have belonged to a group or an import.
func (s *View) NextGroupID() wire.GroupID {
	// All lower ids have been used, or were skipped by a recovery of group 0 or a restore.
	return s.firstUnusedFrom(max(s.Spent, s.Recovery().FirstFree))
}

// firstUnusedFrom returns the lowest id from first on that is in neither Groups nor Imports.
func (s *View) firstUnusedFrom(first wire.GroupID) wire.GroupID {
	rowsBelow := func(id wire.GroupID) int {
		groups, _ := s.searchGroup(id)
		imports, _ := s.searchImport(id)
		return groups + imports
	}
	rowsBeforeFirst := rowsBelow(first)
	// Binary search for the first free id. The range [first, first+n] has n+1 ids, and each row has
	// a different id. So the range includes a free id exactly if at most n rows fall into it. The
	// smallest such n is the offset of the first free id.
	return first + wire.GroupID(sort.Search(len(s.Groups)+len(s.Imports), func(n int) bool {
		return rowsBelow(first+wire.GroupID(n+1))-rowsBeforeFirst <= n
	}))
}
