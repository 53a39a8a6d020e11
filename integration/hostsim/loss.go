package hostsim

import (
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/integration/hostsim/depot"
	"flotilla/raft/wire"
)

const (
	// lossWaitTimeout is how long a planned loss waits for a moment at which every group can survive it.
	careFor = 2 * time.Minute
	// shrinkGrace is the minimum time between a request to shrink a group or the cluster and a loss.
	afterIntent = 15 * time.Second
)

// plannedLoss tracks one loss of a disk or node, from its planning to its repair. Nothing else is taken away meanwhile,
// because two losses at once may legitimately lose acknowledged writes.
type care struct {
	active bool
	until  time.Duration
	victim *host // nil until the loss happens
	forced bool  // removed by force, not replaced
	// image is a copy of the victim's directory that is going to be put back.
	image *directory
	// lastShrink is when somebody last asked for a group or the cluster to be smaller.
	intent time.Duration
}

// directory is what survives a process.
type directory struct {
	disk      *disk
	depot     *depot.Depot
	catalog   catalog.View
	kept      []keptState   // by group
	metaCount int           // commands in the catalog
	shutOut   []wire.NodeID // by a recovery
}

// planLoss begins to wait for a time when a disk may be lost.
func (s *Sim) planLoss() {
	if !s.care.active {
		s.care.active, s.care.until = true, s.now+careFor
		s.after(time.Second, s.tendCare)
	}
}

// advanceLoss advances the current loss. It runs once a second.
func (s *Sim) tendCare() {
	c := &s.care
	switch v := c.victim; {
	case c.image != nil:
		s.revertWhenMissed(v)
	case v == nil && (s.heal.begun || s.now > c.until), v != nil && s.repaired():
		s.tell("the operator's care has ended")
		s.care = care{intent: c.intent}
		return
	case v == nil && s.bearable():
		s.lose()
	case v != nil && c.forced:
		s.removeByForce(v)
	}
	s.after(time.Second, s.tendCare)
}

// lossIsSurvivable reports whether every group would survive the loss of any one disk until it is repaired.
func (s *Sim) bearable() bool {
	v := s.newest()
	if s.clients[0].op != nil || s.now < s.care.intent+afterIntent || !s.settled(v) {
		return false
	}
	if len(nodesIn(v, catalog.NodeActive, catalog.NodeRemoved)) < len(v.Topology.Nodes) {
		return false
	}
	for g := range v.Live() {
		if len(g.Members.Voters) < 3 {
			return false
		}
	}
	return !slices.ContainsFunc(s.hosts, func(h *host) bool { return h.stage == stageOutside || h.haunted })
}

// settled reports whether every group has its wanted members, in the catalog and in its log. It also checks for removed members,
// as the planner may not have reacted to a removal yet.
func (s *Sim) settled(v *catalog.View) bool {
	removed := nodesIn(v, catalog.NodeRemoved)
	for g := range v.Live() {
		if !g.Settled() || s.memberships[g.ID].Index != g.Members.Index || slices.ContainsFunc(removed, g.Members.Contains) {
			return false
		}
	}
	return true
}

// lose takes a disk, or a whole node.
func (s *Sim) lose() {
	active := len(nodesIn(s.newest(), catalog.NodeActive))
	h := s.someone()
	if h.stage != stageMember || s.announcing(h) {
		return
	}
	s.care.victim = h
	if s.care.forced = active > 3 && chance(s.rng, 300) && !slices.ContainsFunc(s.hosts, s.announcing); s.care.forced {
		s.tell("node %d is to be removed by force", h.id)
		if chance(s.rng, 500) {
			s.switchOff(h)
		}
		s.removeByForce(h)
		return
	}
	if chance(s.rng, s.plan.Reverts) && s.takeImage(h) {
		return
	}
	if chance(s.rng, 400) && s.breakReplica(h) {
		return
	}
	s.stats.Replaced++
	s.tell("node %d loses its disk", h.id)
	s.crash(h)
	if s.plan.sabotage == silentLoss {
		s.replaceSilently(h)
		return
	}
	for g := range s.plan.groups() {
		s.checks.rebirths.Lost(h.id, g)
	}
	if h.ghost = nil; chance(s.rng, s.plan.Ghosts) {
		h.ghost = new(h.directory)
	}
	s.empty(h, between(s.rng, time.Millisecond, s.plan.DownMax))
}

// replaceSilently is a sabotage: the logs of data groups are gone, and the node goes on as if they had never been.
func (s *Sim) replaceSilently(h *host) {
	for g := wire.GroupID(1); g < s.plan.groups(); g++ {
		if _, here := h.disk.State(g); here {
			s.broken("disk", h.disk.Commit([]wire.LogUpdate{{Group: g, Drop: true}}))
			h.kept[g] = keptState{}
			s.checks.rebirths.Lost(h.id, g)
		}
	}
	s.start(h)
}

// removeByForce removes a node without moving its replicas first.
func (s *Sim) removeByForce(h *host) {
	if m := s.member(); m != nil && m != h {
		s.propose(m, catalog.SetNodeState{ID: h.id, State: catalog.NodeRemoved}, func(catalog.Result, error) {})
	}
}

// repaired reports whether the cluster has recovered from the loss.
func (s *Sim) repaired() bool {
	v, h := s.newest(), s.care.victim
	n, _ := v.Topology.Find(h.id)
	switch {
	case s.care.forced && n.State != catalog.NodeRemoved, h.obsolete(), h.broken != wire.MetadataGroup, !s.settled(v):
		return false
	case n.State == catalog.NodeRemoved:
		return true
	}
	return h.stage == stageMember && n.Generation == h.catalog.Identity.Generation
}

// startFromStaleDir restarts a node from its lost directory, after it was admitted with a new one.
func (s *Sim) haunt(h *host) {
	if h.ghost == nil || h.haunted || h.stage != stageMember || s.heal.begun {
		return
	}
	s.stats.Ghosts++
	s.tell("node %d runs with its lost data directory", h.id)
	h.haunted = true
	s.exchange(h)
	h.inAnyLife(between(s.rng, time.Second, 20*time.Second), func() { s.exorcise(h) })
}

// returnToNewDir switches a node from its stale directory back to the new one.
func (s *Sim) exorcise(h *host) {
	if h.haunted {
		s.tell("node %d runs with its new data directory again", h.id)
		h.haunted = false
		s.exchange(h)
		h.ghost = nil
	}
}

// swapDirs restarts a node from its other directory.
func (s *Sim) exchange(h *host) {
	s.crash(h)
	other := h.ghost
	h.ghost = new(h.directory)
	s.startFrom(h, other)
}

// startFrom starts a stopped node from another directory.
func (s *Sim) startFrom(h *host, other *directory) {
	h.directory = *other
	h.life++
	s.inspect(h)
	if h.stage == stageMember {
		s.start(h)
	}
}
