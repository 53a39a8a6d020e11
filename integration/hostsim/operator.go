package hostsim

import (
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// This file simulates the random actions of an operator: draining and removing nodes, and creating,
// deleting and placing groups. They are used in "managed" runs, in which stewards move the replicas
// as they do in the product. chance(rng, n) is true n times in a thousand.
//
// The simulation also has a node lose its data now and then, and s.loss.active is set meanwhile.
// The cluster must survive that, so the operator takes no nodes or replicas away during a loss.
// Each action that may take some away notes its time in s.loss.lastShrink, and no loss happens soon
// after. Once the faults have ended and the cluster must heal (s.heal.begun), no node is
// drained either.

// drawDrainOrActivate returns an encoded command that drains a random active node, or reactivates
// one that is draining or leaving. If it chooses neither, the command sets node 1 active.
func (s *Sim) drawDrainOrActivate() []byte {
	view := s.newestCatalog()
	active := nodesIn(view, catalog.NodeActive)
	inactive := nodesIn(view, catalog.NodeDraining, catalog.NodeLeaving)
	c := catalog.SetNodeState{ID: 1, State: catalog.NodeActive, IfVersion: view.Topology.Version}
	mayDrain := len(active) > 1 && !s.loss.active && !s.heal.begun
	switch {
	case mayDrain && chance(s.rng, 300):
		c.ID, c.State = pick(s.rng, active...), catalog.NodeDraining
		s.loss.lastShrink = s.now
	case len(inactive) > 0:
		c.ID = pick(s.rng, inactive...)
	}
	return c.Append(nil)
}

// removeNode asks a random active node to leave the cluster. It does nothing with fewer than three
// active nodes, and usually nothing with exactly three. It also does nothing if the product's own
// check, CanRemove, would refuse the removal.
func (s *Sim) removeNode() {
	member := s.randomReadyMember()
	if member == nil || s.loss.active {
		return
	}

	view := member.catalog
	active := nodesIn(&view, catalog.NodeActive)
	if len(active) < 3 || (len(active) == 3 && chance(s.rng, 700)) {
		return
	}

	n := pick(s.rng, active...)
	alive := func(n wire.NodeID) bool { return n == member.id || s.link(member.id, n).up }
	if placement.CanRemove(&view, n, alive) != nil {
		return
	}

	s.loss.lastShrink = s.now
	s.traceAndHash("node %d is asked to have node %d leave", member.id, n)
	leave := catalog.SetNodeState{ID: n, State: catalog.NodeLeaving, IfVersion: view.Topology.Version}
	s.propose(member, leave, func(catalog.Result, error) {})
}

// createOrDeleteGroup creates or deletes a random spare group, or deletes a group that comes from
// an import, whether or not that import has finished.
//
// The ids up to s.plan.Groups belong to the groups that exist for the whole run. The next
// s.plan.Spare ids are for the spare groups, which come and go. The s.plan.Imported ids after those
// are for groups that are created by an import.
func (s *Sim) createOrDeleteGroup() {
	member := s.randomReadyMember()
	if member == nil {
		return
	}

	g := wire.GroupID(s.plan.Groups + 1 + s.rng.IntN(s.plan.Spare+s.plan.Imported))
	if imports := member.catalog.Imports; len(imports) > 0 && chance(s.rng, 300) {
		g = pick(s.rng, imports...).ID
	}

	// Delete the group if it exists, and sometimes if it is being imported. Otherwise try to create
	// it, on the voters that the product would choose for a new group.
	known, found := member.catalog.FindGroup(g)
	_, importing := member.catalog.FindImport(g)
	var c catalog.Change
	voters := placement.Conditions{}.NewChooser(&member.catalog).Next("").Voters
	exists := found && !known.Deleted
	onlyForImports := int(g) > s.plan.Groups+s.plan.Spare
	switch {
	case exists || (importing && chance(s.rng, 500)):
		c = catalog.DeleteGroup{ID: g}
	case onlyForImports && !importing:
		return
	case len(voters) > 0: // try even a deleted or reserved id, to test that it is refused
		c = catalog.CreateGroup{ID: g, Voters: voters}
	default:
		return
	}

	s.propose(member, c, func(r catalog.Result, err error) {
		if known.Deleted && err == nil && !r.Outcome.Refused() {
			s.failIf("tombstones", fmt.Errorf("group %d was deleted and is created again", g))
		}
	})
}

// placeRandomly places a random group on random nodes. The number of voters is random too, so the
// product's planner must then restore the configured number.
func (s *Sim) placeRandomly() {
	member := s.randomReadyMember()
	if member == nil || s.loss.active {
		return
	}

	view := member.catalog
	g := 1 + wire.GroupID(s.rng.IntN(int(s.plan.groups())-1))
	if known, found := view.FindGroup(g); !found || known.Deleted {
		return
	}

	var nodes []wire.NodeID
	for _, n := range view.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			nodes = append(nodes, n.ID)
		}
	}

	s.rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	c := catalog.PlaceGroup{
		ID:        g,
		Voters:    nodes[:min(len(nodes), pick(s.rng, 1, 2, 3, 3, 3, 4, 5))],
		IfVersion: view.Topology.Version,
	}
	// Sometimes add the next node as a learner.
	if k := len(c.Voters); k < len(nodes) && chance(s.rng, 200) {
		c.Learners = nodes[k : k+1]
	}

	slices.Sort(c.Voters)
	s.loss.lastShrink = s.now
	s.traceAndHash("node %d is asked for group %d on %v and %v", member.id, g, c.Voters, c.Learners)
	s.propose(member, c, func(catalog.Result, error) {})
}

// nodesIn returns the nodes that are in one of the states.
func nodesIn(view *catalog.View, states ...catalog.NodeState) (in []wire.NodeID) {
	for _, n := range view.Topology.Nodes {
		if slices.Contains(states, n.State) {
			in = append(in, n.ID)
		}
	}
	return in
}
