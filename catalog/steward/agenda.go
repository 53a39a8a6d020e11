package steward

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Agenda is the work queue of the groups that Decide examines, so that a stable group costs
// nothing. In each pass the steward calls Follow to enqueue what has changed, Take to get the next
// groups, and Keep to defer the unfinished ones until the next Tick. Group 0 is examined in every
// pass and never queued. An Agenda is not safe for concurrent use.
type Agenda struct {
	queued   []wire.GroupID // oldest first
	isQueued map[wire.GroupID]bool
	deferred map[wire.GroupID]bool // enqueued at the next Tick

	view  *catalog.View // the catalog at the last Follow
	alive []wire.NodeID
}

// NewAgenda returns a work queue whose first Follow enqueues all groups.
func NewAgenda() *Agenda {
	return &Agenda{
		isQueued: map[wire.GroupID]bool{},
		deferred: map[wire.GroupID]bool{},
		view:     &catalog.View{},
	}
}

// Touch enqueues a group. Call it when its task has finished.
func (a *Agenda) Touch(id wire.GroupID) {
	if id != wire.MetadataGroup && !a.isQueued[id] {
		a.queued = append(a.queued, id)
		a.isQueued[id] = true
	}
}

// Follow enqueues the groups that have changed in the catalog since the last call, and the groups
// in replicas, whose local replicas have changed. If a node has changed, connected or disconnected,
// it enqueues all groups.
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

	// Compared with an empty view, every group counts as changed.
	was := a.view
	if !slices.Equal(up, a.alive) || !slices.Equal(v.Topology.Nodes, was.Topology.Nodes) {
		was = &catalog.View{}
	}

	for g := range v.ChangedSince(was) {
		a.Touch(g.ID)
	}
	a.view, a.alive = v, up
}

// Take dequeues up to n groups and returns them with group 0, by id, for Observation.Groups.
func (a *Agenda) Take(n int) []wire.GroupID {
	n = min(n, len(a.queued))
	ids := append([]wire.GroupID{wire.MetadataGroup}, a.queued[:n]...)
	a.queued = a.queued[n:]
	for _, id := range ids {
		delete(a.isQueued, id)
		delete(a.deferred, id)
	}
	slices.Sort(ids)
	return ids
}

// Keep defers the groups that d leaves unfinished to the next Tick.
func (a *Agenda) Keep(d *Decision) {
	for i := range d.Tasks {
		a.deferred[d.Tasks[i].Key.Group] = true
	}
	for _, id := range d.Waiting {
		a.deferred[id] = true
	}
}

// Tick enqueues the deferred groups again. Call it at each poll interval (LookEvery).
func (a *Agenda) Tick() {
	for _, id := range slices.Sorted(maps.Keys(a.deferred)) {
		a.Touch(id)
	}
	clear(a.deferred)
}
