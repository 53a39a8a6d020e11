package catalog

import (
	"fmt"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// Follower is another cluster that has copied keyspaces of this one, as a standby or by following
// single ones. Its record outlasts those keyspaces, so that a purge can name it
// (DESIGN.md#followers). It needs upgrade level 11, and is exported for flotilla's own packages.
//
// Invariants:
//   - Tenants is sorted. It is empty exactly if HasAny is set.
//   - No two records have the same HistoryHash, except for 0. Those differ in their Address.
type Follower struct {
	// HistoryHash is that cluster's View.HistoryHash, or 0 if it has not told it.
	HistoryHash uint64
	// Address is the host from which it has first come. It is empty in the record that stands for
	// all followers beyond MaxFollowers.
	Address string `max:"name"`
	// Tenants has the lineages of the keyspaces that it has copied.
	Tenants []uint64 `max:"followed"`
	// HasAny says that there was no room for Tenants, so it may have any tenant's data.
	HasAny bool
}

// MayHave reports whether f may have data of the tenant with this lineage.
func (f Follower) MayHave(lineage uint64) bool {
	_, found := slices.BinarySearch(f.Tenants, lineage)
	return found || f.HasAny
}

func (f Follower) equal(o Follower) bool {
	return f.HistoryHash == o.HistoryHash && f.Address == o.Address && f.HasAny == o.HasAny && equalLists(f.Tenants, o.Tenants)
}

// Followers returns the clusters that may have copies of this one's keyspaces. The slice is part of
// the view and must not be changed. It is exported for flotilla's own packages.
func (s *View) Followers() []Follower {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	return meta.Followers
}

// AddFollower is the command that records that a cluster copies the tenant Lineage. HistoryHash and
// Address are those of a Follower. It is never refused for lack of room. It is exported for
// flotilla's own packages.
type AddFollower struct {
	HistoryHash uint64
	Address     string `max:"name"`
	Lineage     uint64
}

// Append implements Change.
func (c AddFollower) Append(dst []byte) []byte { return appendChange(dst, kindAddFollower, &c) }

// IsRecorded reports whether c would leave v as it is.
func (c AddFollower) IsRecorded(v *View) bool {
	followers := v.Followers()
	i, _ := c.placeIn(followers)
	return i >= 0 && followers[i].MayHave(c.Lineage)
}

// placeIn returns the index of the record that c belongs to, or else -1 and a new record.
func (c AddFollower) placeIn(followers []Follower) (int, Follower) {
	find := func(historyHash uint64, address string) int {
		return slices.IndexFunc(followers, func(f Follower) bool {
			return f.HistoryHash == historyHash && (historyHash != 0 || f.Address == address)
		})
	}
	// The last record is reserved for the followers that find no room.
	if i := find(c.HistoryHash, c.Address); i >= 0 || len(followers) < MaxFollowers-1 {
		return i, Follower{HistoryHash: c.HistoryHash, Address: c.Address}
	}
	return find(0, ""), Follower{}
}

func (c AddFollower) apply(s *pendingView, _ wire.Term) Result {
	switch {
	case s.Level() < level.Version11 || c.Lineage == 0:
		return Result{RefusedInvalid, 0}
	case c.IsRecorded(s.View):
		return Result{Unchanged, s.Topology.Version}
	}
	followers := slices.Clone(s.Followers())
	i, fresh := c.placeIn(followers)
	if i < 0 {
		i, followers = len(followers), append(followers, fresh)
	}

	if f := &followers[i]; countFollowed(followers) < MaxFollowed {
		at, _ := slices.BinarySearch(f.Tenants, c.Lineage)
		f.Tenants = slices.Insert(slices.Clone(f.Tenants), at, c.Lineage)
	} else {
		f.Tenants, f.HasAny = nil, true
	}
	return s.putFollowers(followers)
}

func countFollowed(followers []Follower) (n int) {
	for _, f := range followers {
		n += len(f.Tenants)
	}
	return n
}

// Orphans returns the tenants that the follower with this history hash has copied, and that have no
// live keyspace here any more. It is exported for flotilla's own packages.
func (s *View) Orphans(historyHash uint64) []uint64 {
	i := s.indexOfFollower(historyHash)
	if i < 0 {
		return nil
	}
	isLive := map[uint64]bool{}
	for g := range s.Live() {
		if g.Name != "" && g.Stage() == stage.Live {
			isLive[g.LineageID(s.Identity.ClusterID)] = true
		}
	}
	return without(s.Followers()[i].Tenants, func(lineage uint64) bool { return isLive[lineage] })
}

// indexOfFollower finds no record for the history hash 0, which several clusters may share.
func (s *View) indexOfFollower(historyHash uint64) int {
	return slices.IndexFunc(s.Followers(), func(f Follower) bool { return historyHash != 0 && f.HistoryHash == historyHash })
}

// ReleaseFollower is the command that records that the follower with this HistoryHash has no data
// of Tenants left. It counts only for View.Orphans, because any other tenant may have been copied
// again since the follower has looked. It is exported for flotilla's own packages.
type ReleaseFollower struct {
	HistoryHash uint64
	Tenants     []uint64 `max:"followed"`
}

// Append implements Change.
func (c ReleaseFollower) Append(dst []byte) []byte {
	return appendChange(dst, kindReleaseFollower, &c)
}

func (c ReleaseFollower) apply(s *pendingView, _ wire.Term) Result {
	if s.Level() < level.Version11 {
		return Result{RefusedInvalid, 0}
	}
	orphans, isReleased := s.Orphans(c.HistoryHash), map[uint64]bool{}
	for _, lineage := range c.Tenants {
		if _, found := slices.BinarySearch(orphans, lineage); found {
			isReleased[lineage] = true
		}
	}
	if len(isReleased) == 0 {
		return Result{Unchanged, s.Topology.Version}
	}

	followers, i := slices.Clone(s.Followers()), s.indexOfFollower(c.HistoryHash)
	followers[i].Tenants = without(followers[i].Tenants, func(lineage uint64) bool { return isReleased[lineage] })
	return s.putFollowers(without(followers, func(f Follower) bool { return len(f.Tenants) == 0 && !f.HasAny }))
}

func (s *pendingView) putFollowers(followers []Follower) Result {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	meta.Followers = followers
	s.putGroup(meta)
	return Result{Done, s.Topology.Version}
}

// validFollowers checks that only group 0 has followers, and only from upgrade level 11 on.
func validFollowers(s *View) error {
	for i := range s.Groups {
		g := &s.Groups[i]
		if len(g.Followers) > 0 && (g.ID != wire.MetadataGroup || s.Level() < level.Version11) {
			return fmt.Errorf("group %d has followers, but is not group 0 at level 11", g.ID)
		}
		for _, f := range g.Followers {
			if !slices.IsSorted(f.Tenants) || f.HasAny != (len(f.Tenants) == 0) {
				return fmt.Errorf("the record of the follower at %q is invalid", f.Address)
			}
		}
	}
	return nil
}
