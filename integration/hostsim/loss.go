package hostsim

import (
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/integration/hostsim/snapdisk"
	"flotilla/raft/wire"
)

const (
	// lossWaitTimeout is how long a planned loss (see plannedLoss) waits for a moment at which
	// every group can survive it.
	lossWaitTimeout = 2 * time.Minute
	// shrinkGrace is the time after a request to shrink a group or the cluster during which no loss
	// happens.
	shrinkGrace = 15 * time.Second
)

// plannedLoss tracks one loss of a disk or node, from its planning to its repair. Nothing else is
// taken away meanwhile, because two losses together may legitimately lose acknowledged writes.
//
// A planned loss waits until every group would survive it. It then hits a random member, the
// victim, in one of four ways (lose):
//   - The node is removed from the cluster by force.
//   - Its disk is reverted: a copy of its directory, the image, is taken now and put back later.
//   - All snapshots of one of its replicas are damaged.
//   - Its disk is wiped, and it joins again. Sometimes the old directory is kept as the "stale"
//     one, and the node later runs from it for a while, which the cluster must withstand.
//
// The loss is over when the cluster has repaired it. No loss begins once the run's last phase has
// begun, in which faults stop and the cluster heals (s.heal.begun). A rate in a call of chance is
// per thousand.
type plannedLoss struct {
	active bool
	until  time.Duration // when to give up waiting for a safe moment
	victim *host         // nil until the loss happens
	forced bool          // the victim is removed by force, and does not come back
	// image is an old copy of the victim's directory that is going to be put back (revert.go).
	image *directory
	// lastShrink is when somebody last asked for a group or the cluster to be smaller.
	lastShrink time.Duration
}

// directory is a node's data directory: everything that survives its process.
type directory struct {
	disk            *disk
	snapDisk        *snapdisk.Disk
	catalog         catalog.View
	persisted       []persistedState // by group
	catalogCommands int              // number of commands applied to the catalog
	shutOut         []wire.NodeID    // nodes that a recovery has shut out
}

// planLoss plans a loss, unless one is planned already. It happens once every group can survive it.
func (s *Sim) planLoss() {
	if !s.loss.active {
		s.loss.active = true
		s.loss.until = s.now + lossWaitTimeout
		s.after(time.Second, s.advanceLoss)
	}
}

// advanceLoss advances the current loss. It runs once a second: it waits for a safe moment,
// inflicts the loss on a victim, and then waits until the cluster has repaired it.
func (s *Sim) advanceLoss() {
	if s.lossIsOver() {
		s.traceAndHash("the planned loss is over")
		s.loss = plannedLoss{lastShrink: s.loss.lastShrink}
		return
	}

	switch loss := &s.loss; {
	case loss.image != nil:
		// A revert is under way. The image is put back once the peers know enough about the victim
		// to notice that its directory has gone back in time.
		s.revertOnceDetectable(loss.victim)
	case loss.victim == nil:
		if s.lossIsSurvivable() {
			s.lose()
		}
	case loss.forced:
		// The earlier proposal may have been lost, so repeat it.
		s.removeByForce(loss.victim)
	}
	s.after(time.Second, s.advanceLoss)
}

// lossIsOver reports whether the planned loss is repaired, or has found no safe moment in time.
func (s *Sim) lossIsOver() bool {
	switch {
	case s.loss.image != nil: // a revert has yet to happen
		return false
	case s.loss.victim == nil:
		return s.heal.begun || s.now > s.loss.until
	}
	return s.repaired()
}

// lossIsSurvivable reports whether every group would survive the loss of any one disk until it is
// repaired. That needs three voters in every group, and no change of nodes or members under way.
func (s *Sim) lossIsSurvivable() bool {
	v := s.newestCatalog()
	// Client 0 is the operator, whose pending command may drain a node.
	if s.clients[0].op != nil || s.now < s.loss.lastShrink+shrinkGrace || !s.settled(v) {
		return false
	}
	// Every node must be active or removed. A node in another state, such as draining, is changing.
	if len(nodesIn(v, catalog.NodeActive, catalog.NodeRemoved)) < len(v.Topology.Nodes) {
		return false
	}
	for g := range v.Live() {
		if len(g.Members.Voters) < 3 {
			return false
		}
	}
	// No host may be waiting to join, or running from a stale directory.
	return !slices.ContainsFunc(s.hosts, func(h *host) bool {
		return h.stage == stageOutside || h.onStaleDir
	})
}

// settled reports whether every group has its wanted members, in the catalog and in its log. A
// group with a member on a removed node is not settled either, although the placement may still
// want that member.
func (s *Sim) settled(v *catalog.View) bool {
	removed := nodesIn(v, catalog.NodeRemoved)
	for g := range v.Live() {
		if !g.Settled() ||
			s.memberships[g.ID].Index != g.Members.Index ||
			slices.ContainsFunc(removed, g.Members.Contains) {
			return false
		}
	}
	return true
}

// lose inflicts the planned loss on a random member. The node is removed by force, has its disk
// reverted, has one replica's snapshots damaged, or loses its whole disk.
func (s *Sim) lose() {
	active := len(nodesIn(s.newestCatalog(), catalog.NodeActive))
	h := s.randomHost()
	// Spare a host that is not a member. Also spare one that is announcing an import: it holds the
	// only replica of an import that is about to become a group. The next call picks again.
	if h.stage != stageMember || s.announcing(h) {
		return
	}

	s.loss.victim = h
	// A forced removal must leave at least three active nodes.
	s.loss.forced = active > 3 && chance(s.rng, 300) && !slices.ContainsFunc(s.hosts, s.announcing)
	if s.loss.forced {
		s.traceAndHash("node %d is to be removed by force", h.id)
		if chance(s.rng, 500) {
			s.switchOff(h)
		}
		s.removeByForce(h)
		return
	}
	// takeImage begins a revert, and breakReplica damages the snapshots of one replica. Each
	// reports whether that was possible. If neither happens, the whole disk is lost.
	if chance(s.rng, s.plan.Reverts) && s.takeImage(h) {
		return
	}
	if chance(s.rng, 400) && s.breakReplica(h) {
		return
	}

	s.stats.Replaced++
	s.traceAndHash("node %d loses its disk", h.id)
	s.crash(h)
	if s.plan.sabotage == silentLoss {
		s.replaceSilently(h)
		return
	}

	for g := range s.plan.groups() {
		s.checks.recreations.Lost(h.id, g)
	}
	h.staleDir = nil
	// Sometimes keep the lost directory, so that the node can run from it once more later.
	if chance(s.rng, s.plan.StaleDirs) {
		h.staleDir = new(h.directory)
	}
	s.wipeAndJoin(h, between(s.rng, time.Millisecond, s.plan.DownMax))
}

// replaceSilently is a sabotage: it breaks the rules on purpose, to prove that the checkers notice.
// It drops the logs of h's data groups, and restarts h without telling the cluster.
func (s *Sim) replaceSilently(h *host) {
	for g := wire.GroupID(1); g < s.plan.groups(); g++ {
		if _, here := h.disk.State(g); here {
			s.failIf("disk", h.disk.Commit([]wire.LogUpdate{{Group: g, Drop: true}}))
			h.persisted[g] = persistedState{}
			s.checks.recreations.Lost(h.id, g)
		}
	}
	s.start(h)
}

// removeByForce removes a node without moving its replicas first.
func (s *Sim) removeByForce(h *host) {
	if m := s.randomReadyMember(); m != nil && m != h {
		s.propose(m, catalog.SetNodeState{ID: h.id, State: catalog.NodeRemoved}, func(catalog.Result, error) {})
	}
}

// repaired reports whether the cluster has recovered from the loss.
func (s *Sim) repaired() bool {
	v, h := s.newestCatalog(), s.loss.victim
	n, _ := v.Topology.Find(h.id)
	switch {
	case s.loss.forced && n.State != catalog.NodeRemoved:
		return false
	case h.obsolete(), h.brokenGroup != noBrokenGroup, !s.settled(v):
		// The node still runs from an outdated directory, or still has a replica with damaged
		// snapshots, or some group still lacks members.
		return false
	case n.State == catalog.NodeRemoved:
		return true
	}
	// The cluster must know the node by its present data directory, which the generation
	// identifies.
	return h.stage == stageMember && n.Generation == h.catalog.Identity.Generation
}

// startFromStaleDir restarts a node from its lost directory, after it was admitted with a new one.
func (s *Sim) startFromStaleDir(h *host) {
	if h.staleDir == nil || h.onStaleDir || h.stage != stageMember || s.heal.begun {
		return
	}
	s.stats.StaleDirs++
	s.traceAndHash("node %d runs with its lost data directory", h.id)
	h.onStaleDir = true
	s.swapDirs(h)
	h.afterInAnyIncarnation(between(s.rng, time.Second, 20*time.Second), func() {
		s.returnToNewDir(h)
	})
}

// returnToNewDir switches a node from its stale directory back to the new one.
func (s *Sim) returnToNewDir(h *host) {
	if h.onStaleDir {
		s.traceAndHash("node %d runs with its new data directory again", h.id)
		h.onStaleDir = false
		s.swapDirs(h)
		h.staleDir = nil
	}
}

// swapDirs restarts a node from its other directory.
func (s *Sim) swapDirs(h *host) {
	s.crash(h)
	other := h.staleDir
	h.staleDir = new(h.directory)
	s.startFrom(h, other)
}

// startFrom starts the stopped node h from the directory other, and tells the checkers what that
// directory holds.
func (s *Sim) startFrom(h *host, other *directory) {
	h.directory = *other
	h.incarnation++
	s.reportDiskState(h)
	if h.stage == stageMember {
		s.start(h)
	}
}
