package catalog

import (
	"iter"
	"slices"

	"flotilla/raft/wire"
)

// draft is a view that a batch of commands is changing. The batch copies the table of groups at most once.
type draft struct {
	*View
	owned bool // no other view shares Groups
}

// ownGroups makes the elements of s.Groups writable. The lists within them stay shared.
func (s *draft) ownGroups() {
	if !s.owned {
		s.Groups, s.owned = slices.Clone(s.Groups), true
	}
}

// putGroup adds g or replaces it, and raises the topology's version.
func (s *draft) putGroup(g Group) {
	s.ownGroups()
	if i, found := s.searchGroup(g.ID); found {
		s.Groups[i] = g
	} else {
		s.Groups = slices.Insert(s.Groups, i, g)
	}
	s.Topology.Version++
}

// ChangedSince yields the groups of s that was lacks or has otherwise, by id. If the views share their table, it visits no group.
func (s *View) ChangedSince(was *View) iter.Seq[*Group] {
	return func(yield func(*Group) bool) {
		if aliased(s.Groups, was.Groups) {
			return
		}
		old := was.Groups
		for i := range s.Groups {
			g := &s.Groups[i]
			for len(old) > 0 && old[0].ID < g.ID {
				old = old[1:]
			}
			if (len(old) == 0 || !g.equal(&old[0])) && !yield(g) {
				return
			}
		}
	}
}

func (g *Group) equal(o *Group) bool {
	return g.ID == o.ID && g.Kind == o.Kind && g.Leader == o.Leader && g.Deleted == o.Deleted &&
		equalLists(g.Voters, o.Voters) && equalLists(g.Learners, o.Learners) && equalMembers(&g.Origin, &o.Origin) &&
		equalMembers(&g.Members, &o.Members) && equalLists(g.Since, o.Since) && equalLists(g.Lost, o.Lost) && equalLists(g.Left, o.Left)
}

// equalMembers compares memberships that are not joint.
func equalMembers(a, b *wire.Membership) bool {
	return a.Index == b.Index && equalLists(a.Voters, b.Voters) && equalLists(a.Learners, b.Learners)
}

func equalLists[T comparable](a, b []T) bool { return aliased(a, b) || slices.Equal(a, b) }

func aliased[T any](a, b []T) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }
