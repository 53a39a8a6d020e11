package steward

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Agenda is the work queue of the groups that Decide examines, so that a group that is stable costs nothing. It is not safe for concurrent use.
type Agenda struct {
	due     []wire.GroupID // oldest first
	isDue   map[wire.GroupID]bool
	waiting map[wire.GroupID]bool // due at the next Tick

	view  *catalog.View // of the last Follow
	alive []wire.NodeID
}

// NewAgenda returns an agenda whose first Follow makes all groups due.
func NewAgenda() *Agenda {
	return &Agenda{isDue: map[wire.GroupID]bool{}, waiting: map[wire.GroupID]bool{}, view: &catalog.View{}}
}

// Touch makes a group due. Call it when its task has ended.
func (a *Agenda) Touch(id wire.GroupID) {
	if id != wire.MetadataGroup && !a.isDue[id] {
		a.due, a.isDue[id] = append(a.due, id), true
	}
}

// Follow makes the groups due that have changed in the catalog, and those whose replicas have.
// If a node has changed, come or gone, all are due.
func (a *Agenda) Follow(v *catalog.View, alive func(wire.NodeID) bool, replicas []wire.GroupID) {
	for _, id := range replicas {
		a.Touch(id)
	}
	var up []wire.NodeID
	for _, n := range v.Topology.Nodes {
		if alive(n.ID) {
			up = append(up, n.ID)
		}
	}
	was := a.view
	if !slices.Equal(up, a.alive) || !slices.Equal(v.Topology.Nodes, was.Topology.Nodes) {
		was = &catalog.View{}
	}
	for g := range v.ChangedSince(was) {
		a.Touch(g.ID)
	}
	a.view, a.alive = v, up
}

// Take returns group 0 and up to n due groups, by id, for Observation.Groups.
func (a *Agenda) Take(n int) []wire.GroupID {
	n = min(n, len(a.due))
	ids := append([]wire.GroupID{wire.MetadataGroup}, a.due[:n]...)
	a.due = a.due[n:]
	for _, id := range ids {
		delete(a.isDue, id)
		delete(a.waiting, id)
	}
	slices.Sort(ids)
	return ids
}

// Keep makes the groups that d leaves unfinished due at the next Tick.
func (a *Agenda) Keep(d *Decision) {
	for i := range d.Tasks {
		a.waiting[d.Tasks[i].Key.Group] = true
	}
	for _, id := range d.Waiting {
		a.waiting[id] = true
	}
}

// Tick makes the kept groups due. Call it at each poll interval (LookEvery).
func (a *Agenda) Tick() {
	for _, id := range slices.Sorted(maps.Keys(a.waiting)) {
		a.Touch(id)
	}
	clear(a.waiting)
}
