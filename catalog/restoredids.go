package catalog

import (
	"iter"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// A restored cluster must not pick a group id that the lost cluster may have given out, but a
// program may still name such an id (DESIGN.md#group-ids-after-a-restore). So a restore raises
// View.Spent, from which on the cluster picks, and records the ids that it skips as a Fork. That
// keeps them from counting as deleted.
//
// A recovery of group 0 skips ids too, but also raises Recovery.FirstFree, below which no group can
// be created. A range of skipped ids is "open" while it is not below Recovery.FirstFree.

// PickingFrom returns a copy of s, the first catalog of a restored cluster, that picks no group id
// below first. next is the saved catalog's NextGroupID, and must be lower. It is exported for
// flotilla's own packages.
func (s *View) PickingFrom(next, first wire.GroupID) *View {
	// Only from level 6 on can every cluster store Spent. No version that is admitted needs less.
	v := s.raisedCopy(level.Version06)
	v.Spent = first
	recovery := &v.Groups[wire.MetadataGroup].Recovery
	// No node of the new cluster has a replica from before an earlier recovery, so the ids that
	// such a recovery has skipped are open again.
	recovery.FirstFree = 0
	recovery.Forks = append(slices.Clip(recovery.Forks), Fork{FirstSkipped: next, FirstFree: first})
	return v
}

// MayPredateRestore reports whether a cluster from which this one was restored may have had a group
// of this id. It is exported for flotilla's own packages.
func (s *View) MayPredateRestore(id wire.GroupID) bool {
	return slices.ContainsFunc(s.Recovery().Forks, func(f Fork) bool { return f.Epoch == 0 && id < f.FirstFree })
}

// openRanges yields the forks whose skipped ids a program may name, with their positions.
func (s *View) openRanges() iter.Seq2[int, Fork] {
	return func(yield func(int, Fork) bool) {
		recovery := s.Recovery()
		for i, f := range recovery.Forks {
			if f.FirstFree > recovery.FirstFree && !yield(i, f) {
				return
			}
		}
	}
}

// OpenIDs counts the unused ids below Spent that a program may name. It is exported for flotilla's
// own packages.
func (s *View) OpenIDs() (n uint64) {
	for _, f := range s.openRanges() {
		from, _ := s.searchGroup(f.FirstSkipped)
		to, _ := s.searchGroup(f.FirstFree)
		n += uint64(f.FirstFree-f.FirstSkipped) - uint64(to-from)
	}
	return n
}

// GapBefore returns the lowest unused id that keeps the tombstone of a new group id from being
// swept, or id itself if there is none. ok is false if the upgrade level keeps it. It is exported
// for flotilla's own packages.
func (s *View) GapBefore(id wire.GroupID) (gap wire.GroupID, ok bool) {
	for _, f := range s.openRanges() {
		if f.skips(id) {
			return s.firstUnusedFrom(f.FirstSkipped), s.sweepsOpenRanges()
		}
	}
	return s.NextGroupID(), true
}

func (s *View) sweepsOpenRanges() bool { return s.Level() >= level.Version11 }

// forksAfterSweep returns the forks as a sweep leaves them. An open range then begins at its first
// unused id, so that the ids before it need no tombstones. The result must not be modified.
func (s *View) forksAfterSweep() (forks []Fork, changed bool) {
	forks = s.Recovery().Forks
	if !s.sweepsOpenRanges() {
		return forks, false
	}
	for i, f := range s.openRanges() {
		unused := min(s.firstUnusedFrom(f.FirstSkipped), f.FirstFree)
		if unused == f.FirstSkipped {
			continue
		}
		if !changed {
			forks, changed = slices.Clone(forks), true
		}
		forks[i].FirstSkipped = unused
	}
	return forks, changed
}

// hasOpenRangeToSweep reports whether the ids of an open range have been used up to a further
// multiple of sweepEvery.
func (s *View) hasOpenRangeToSweep() bool {
	if !s.sweepsOpenRanges() {
		return false
	}
	for _, f := range s.openRanges() {
		unused := min(s.firstUnusedFrom(f.FirstSkipped), f.FirstFree)
		if unused > f.FirstSkipped && unused%sweepEvery == 0 {
			return true
		}
	}
	return false
}

// SweptFrom yields the ids from first on for which Swept is true. It takes no time for the skipped
// ids, which may be trillions. It is exported for flotilla's own packages.
func (s *View) SweptFrom(first wire.GroupID) iter.Seq[wire.GroupID] {
	return func(yield func(wire.GroupID) bool) {
		forks := s.Recovery().Forks
		for id := first; id < s.Spent; id++ {
			if i := slices.IndexFunc(forks, func(f Fork) bool { return f.skips(id) }); i >= 0 {
				id = forks[i].FirstFree - 1
			} else if s.Swept(id) && !yield(id) {
				return
			}
		}
	}
}
