package catalog

import (
	"iter"
	"slices"

	"flotilla/raft/wire"
)

// pendingView is a view that a batch of commands is changing. A View is the catalog's whole state.
// Once it is published, others read it without a lock, so its slices must never be written to. A
// pendingView starts as a shallow copy of the published view. Groups and Names are copied on the
// first write, so at most once for each batch.
type pendingView struct {
	*View
	index     wire.Index // the log index of the command that is being applied
	owned     bool       // no other view shares Groups
	ownsNames bool       // no other view shares Names
	// table is the slice that groups were last appended to. The Catalog keeps it from batch to
	// batch, so that creating a group need not copy the table. If Groups is a prefix of table, the
	// next group is appended in place. That is safe because no published view is longer
	// than Groups.
	table []Group
}

// ownGroups makes the elements of s.Groups writable. The lists within them stay shared.
func (s *pendingView) ownGroups() {
	if !s.owned {
		s.Groups = slices.Clone(s.Groups)
		s.owned = true
		s.table = nil
	}
}

// putGroup adds g or replaces it, and raises the topology's version.
func (s *pendingView) putGroup(g Group) {
	s.indexName(&g)
	// Spreading marks an imported keyspace that has yet to reach a majority of its voters.
	// AwaitsVoters is false once it has, which clears the mark.
	g.Spreading = s.AwaitsVoters(&g)
	switch i, found := s.searchGroup(g.ID); {
	case found:
		s.ownGroups()
		s.Groups[i] = g
	case i < len(s.Groups):
		s.ownGroups()
		s.Groups = slices.Insert(s.Groups, i, g)
	default:
		// g has the highest id. Append it in place if Groups lies in the array of table, and
		// otherwise start a new table.
		if !extends(s.table, s.Groups) {
			s.table, s.owned = slices.Clip(s.Groups), true // clipped, so that append copies it
		}
		s.table = append(s.table[:i], g)
		s.Groups = slices.Clip(s.table)
	}
	s.Topology.Version++
}

// ChangedSince yields the groups of s that are missing or different in was, in the order of their
// ids. The rows that the two views share in memory are skipped without comparing them. Then it
// yields a tombstone for each group that exists in was and was garbage-collected in s.
func (s *View) ChangedSince(was *View) iter.Seq[*Group] {
	return func(yield func(*Group) bool) {
		now, old := s.Groups, was.Groups
		// If groups were only appended in place, all the old rows are unchanged.
		if extends(now, old) {
			now, old = now[len(old):], nil
		}

		// Walk both sorted tables in step.
		for i := range now {
			g := &now[i]
			for len(old) > 0 && old[0].ID < g.ID {
				old = old[1:]
			}
			if (len(old) == 0 || !g.equal(&old[0])) && !yield(g) {
				return
			}
		}
		// A deleted group is a tombstone in the table, until that row is garbage-collected (Swept).
		// Each collection raises Spent, so there is nothing more to yield if Spent is the same.
		if s.Spent == was.Spent {
			return
		}

		for g := range was.Live() {
			if s.Swept(g.ID) && !yield(&Group{ID: g.ID, Deleted: true}) {
				return
			}
		}
	}
}

func (g *Group) equal(o *Group) bool {
	return g.ID == o.ID &&
		g.Kind == o.Kind &&
		g.Name == o.Name &&
		g.Leader == o.Leader &&
		g.Deleted == o.Deleted &&
		g.Spreading == o.Spreading &&
		equalLists(g.Voters, o.Voters) &&
		equalLists(g.Learners, o.Learners) &&
		equalMembers(&g.Origin, &o.Origin) &&
		equalMembers(&g.Members, &o.Members) &&
		equalLists(g.Since, o.Since) &&
		equalLists(g.Lost, o.Lost) &&
		equalLists(g.Left, o.Left) &&
		g.Access.Equal(o.Access) &&
		g.Wishes.Equal(o.Wishes) &&
		g.Until == o.Until &&
		g.Backup.Equal(o.Backup) &&
		g.FormerName == o.FormerName &&
		g.Recovery.equal(&o.Recovery) &&
		equalLists(g.Missing, o.Missing) &&
		g.Tenant == o.Tenant &&
		g.Standby.Equal(o.Standby)
}

// equalMembers compares memberships that are not joint.
func equalMembers(a, b *wire.Membership) bool {
	return a.Index == b.Index && equalLists(a.Voters, b.Voters) && equalLists(a.Learners, b.Learners)
}

// equalLists is slices.Equal with a shortcut for slices that share their array.
func equalLists[T comparable](a, b []T) bool {
	return len(a) == len(b) && (extends(a, b) || slices.Equal(a, b))
}

// extends reports whether b is a prefix of a in the same array.
func extends[T any](a, b []T) bool { return len(a) >= len(b) && (len(b) == 0 || &a[0] == &b[0]) }
