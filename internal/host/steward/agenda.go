package steward

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Agenda is the steward's work queue of groups.
//
// The steward brings this node's replicas in line with the catalog. In each pass of its loop it
// calls Decide, which examines some groups and returns the tasks that they need. Examining all
// groups every time would be too expensive, so the Agenda holds only those that may need attention.
// A pass uses it as follows:
//  1. Follow enqueues the groups that have changed.
//  2. Take dequeues the groups that Decide is to examine.
//  3. Keep notes those that Decide has left unfinished. The next Tick enqueues them again.
//
// Group 0 is examined in every pass and never queued. An Agenda is not safe for concurrent use.
type Agenda struct {
	queued   []wire.GroupID // oldest first
	isQueued map[wire.GroupID]bool
	deferred map[wire.GroupID]bool // enqueued at the next Tick

	view *catalog.View // the catalog at the last Follow
	// alive lists the nodes that were reachable at the last Follow.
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

// Touch enqueues a group, unless it is queued already. Call it when a task for the group has
// finished.
func (a *Agenda) Touch(id wire.GroupID) {
	if id != wire.MetadataGroup && !a.isQueued[id] {
		a.queued = append(a.queued, id)
		a.isQueued[id] = true
	}
}

// Follow enqueues the groups that differ between the catalog v and that of the last call. It also
// enqueues the groups listed in replicas, which are those whose replica on this node has changed.
// If any node's record has changed, or a node has connected or disconnected according to alive,
// Follow enqueues all groups.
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

	// If the nodes have changed, compare v with an empty catalog, so that every group counts as
	// changed.
	was := a.view
	if !slices.Equal(up, a.alive) || !slices.Equal(v.Topology.Nodes, was.Topology.Nodes) {
		was = &catalog.View{}
	}

	for g := range v.ChangedSince(was) {
		a.Touch(g.ID)
	}
	a.view, a.alive = v, up
}

// Take dequeues up to n groups. It returns their ids and that of group 0, sorted, as
// Observation.Groups requires.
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

// Keep defers to the next Tick the groups that the decision d leaves unfinished: those that have a
// task, and those that may need one after some time (d.Waiting).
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
