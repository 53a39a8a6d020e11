package kept

import (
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
// whether item may have such a group.
func (f *filter) narrow(item *ops.Aside) bool {
	if f == nil {
		return true
	}
	var selected []ops.AsideGroup
	for _, g := range item.Groups {
		if g.Keyspace = f.askedName(g); g.Keyspace != "" {
			selected = append(selected, g)
		}
	}
	item.Groups = selected
	return len(selected) > 0 || item.Problem != ""
}

// askedName returns the name under which g was asked for, or "".
func (f *filter) askedName(g ops.AsideGroup) string {
	switch {
	case f.names[g.Keyspace]:
		return g.Keyspace
	case f.names[TenantName(g)]:
		return TenantName(g)
	case g.Standing == ops.StandingUnknown:
		return "" // its id is not of this cluster
	}
	return f.nameOf[g.ID]
}
