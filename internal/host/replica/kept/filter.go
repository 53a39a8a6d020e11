package kept

import (
	"cmp"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// filter selects the groups that an ops.AsideQuery asks for. A nil filter selects everything.
type filter struct {
	names map[string]bool
	// nameOf has the name by which each group was asked for, whatever a folder calls it.
	nameOf map[wire.GroupID]string
}

func newFilter(q ops.AsideQuery, view *catalog.View) *filter {
	if len(q.Keyspaces) == 0 {
		return nil
	}
	f := &filter{names: map[string]bool{}, nameOf: map[wire.GroupID]string{}}
	for _, name := range q.Keyspaces {
		f.names[name] = true
	}
	for _, id := range q.Groups {
		f.nameOf[id] = q.Keyspaces[0]
	}
	if view == nil {
		return f
	}
	for g := range view.Live() {
		if f.names[g.Name] {
			f.nameOf[g.ID] = g.Name
		}
	}
	return f
}

// narrow leaves only the selected groups in item, under the names that were asked for. It reports
// whether item may have such a group. c is the item's contents, or nil if item has a Problem.
func (f *filter) narrow(item *ops.Aside, c *contents) bool {
	if f == nil {
		return true
	}
	var selected []ops.AsideGroup
	for _, g := range item.Groups {
		g.Keyspace = f.askedName(g)
		if g.Keyspace != "" {
			selected = append(selected, g)
		}
	}
	item.Groups = selected
	if item.Problem == "" && f.mayHaveOldEntries(c) {
		item.Problem = "its log keeps the bytes of replicas that had left the node"
	}
	return len(selected) > 0 || item.Problem != ""
}

// mayHaveOldEntries reports whether the log in c may have entries of a selected group that c does
// not list. A log keeps the bytes of a dropped replica until later writes displace them. So only a
// group that is younger than the folder is certainly not in it.
func (f *filter) mayHaveOldEntries(c *contents) bool {
	if !c.hasNodesLog {
		return false
	}
	for id := range f.nameOf {
		_, isHeld := slices.BinarySearchFunc(c.groups, id, func(g heldGroup, id wire.GroupID) int {
			return cmp.Compare(g.id, id)
		})
		mayHaveExisted := true
		if c.catalog != nil {
			_, mayHaveExisted = c.catalog.FindGroup(id)
		}
		if mayHaveExisted && !isHeld {
			return true
		}
	}
	return false
}

// askedName returns the name under which g was asked for, or "".
func (f *filter) askedName(g ops.AsideGroup) string {
	switch {
	case f.names[g.Keyspace]:
		return g.Keyspace
	case f.names[TenantName(g)]:
		return TenantName(g)
	case g.Status == ops.AsideUnknown:
		return "" // its id is not of this cluster
	}
	return f.nameOf[g.ID]
}
