package catalog

import (
	"iter"
	"slices"

	"flotilla/raft/wire"
)

// pendingView is a view that a batch of commands is changing. A View is the catalog's whole state.
// Once it is published, others read it without a lock, so its slices must never be written to. A
// pendingView starts as a shallow copy of the published view. Its slices Groups, which is sorted by
// id, and Names are copied on the first write, and so at most once for each batch.
type pendingView struct {
	*View
	index      wire.Index // the log index of the command that is being applied
	ownsGroups bool       // no other view shares Groups
	ownsNames  bool       // no other view shares Names
	// appendable lets a new group be appended without copying all of Groups. It is the slice to
	// which groups were last appended, with its spare capacity, and the Catalog keeps it from batch
	// to batch. If Groups is a prefix of appendable, the next group goes into that spare capacity.
	// That is safe because no published view is longer than Groups, so none can see the new
	// element.
	appendable []Group
}

// ownGroups copies s.Groups if another view shares it, so that its elements may be written. The
// slices within the elements stay shared.
func (s *pendingView) ownGroups() {
	if !s.ownsGroups {
		s.Groups = slices.Clone(s.Groups)
		s.ownsGroups = true
		s.appendable = nil
	}
}

// putGroup adds g, or replaces the group with its id. It also raises the topology's version.
func (s *pendingView) putGroup(g Group) {
	s.indexName(&g)
	s.indexPlainName(&g)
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
		s.appendGroup(g)
	}
	s.Topology.Version++
}

// appendGroup adds g, whose id is the highest, to the end of s.Groups. It appends in place if
// Groups lies in the array of s.appendable, and otherwise starts a new array.
func (s *pendingView) appendGroup(g Group) {
	if !startsWithInMemory(s.appendable, s.Groups) {
		s.appendable = slices.Clip(s.Groups) // without spare capacity, the append below copies it
		s.ownsGroups = true
	}
	s.appendable = append(s.appendable[:len(s.Groups)], g)
	s.Groups = slices.Clip(s.appendable)
}

// ChangedSince yields the groups that have changed from the earlier view was to s.
//
// It first yields the groups of s that are missing or different in was, in the order of their ids.
// Rows that the two views share in memory are skipped without comparing them. It then yields a
// group with only ID and Deleted set for each group that is live in was, and whose row is gone
// from s.
func (s *View) ChangedSince(was *View) iter.Seq[*Group] {
	return func(yield func(*Group) bool) {
		now, old := s.Groups, was.Groups
		// If groups were only appended in place, all the old rows are unchanged.
		if startsWithInMemory(now, old) {
			now, old = now[len(old):], nil
		}

		// Walk both sorted tables in step.
		for i := range now {
			g := &now[i]
			for len(old) > 0 && old[0].ID < g.ID {
				old = old[1:]
			}
			changed := len(old) == 0 || !g.equal(&old[0])
			if changed && !yield(g) {
				return
			}
		}
		// A deleted group stays in the table as a tombstone, until that row is garbage-collected
		// (Swept). Each collection raises the counter Spent. So if Spent is unchanged, no row
		// has gone.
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
		g.Settings.Equal(o.Settings) &&
		g.Until == o.Until &&
		g.Backup.Equal(o.Backup) &&
		g.FormerName == o.FormerName &&
		g.Recovery.equal(&o.Recovery) &&
		equalLists(g.Missing, o.Missing) &&
		g.Tenant == o.Tenant &&
		g.Standby.Equal(o.Standby) &&
		g.Founding == o.Founding &&
		g.SavedIndex == o.SavedIndex &&
		equalLists(g.FormerBackups, o.FormerBackups) &&
		g.Machine == o.Machine &&
		g.Last.equal(&o.Last) &&
		g.Lineage == o.Lineage &&
		equalLists(g.CopyOf, o.CopyOf) &&
		g.UntracedAt == o.UntracedAt &&
		g.PlainName == o.PlainName &&
		g.NamedAt == o.NamedAt &&
		slices.EqualFunc(g.Followers, o.Followers, Follower.equal)
}

// equalMembers compares two memberships. It ignores the outgoing voters, so neither may be a joint
// configuration.
func equalMembers(a, b *wire.Membership) bool {
	return a.Index == b.Index && equalLists(a.Voters, b.Voters) && equalLists(a.Learners, b.Learners)
}

// equalLists is slices.Equal with a shortcut for slices that share their array.
func equalLists[T comparable](a, b []T) bool {
	return len(a) == len(b) && (startsWithInMemory(a, b) || slices.Equal(a, b))
}

// startsWithInMemory reports whether b is a prefix of a in memory, which means that both begin at
// the same element of one array. It compares no values. An empty b is a prefix of any slice.
func startsWithInMemory[T any](a, b []T) bool {
	return len(a) >= len(b) && (len(b) == 0 || &a[0] == &b[0])
}
