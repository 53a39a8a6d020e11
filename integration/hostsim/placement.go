package hostsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
)

// Placement holds the parameters of a simulated run (its Plan) that concern zones, dead nodes and
// skewed load. They apply only if the Plan is Managed, which means that stewards place the groups
// as in the product.
//
// This file gives the simulated stewards their inputs: the nodes' zones, which nodes are down, and
// the load that each node reports. A steward keeps the last two in its conditions
// (placement.Conditions), from which the leader of group 0 decides where the replicas should be.
type Placement struct {
	// Zones is the number of zones. Some nodes may be in no zone. If Zones is 0, the cluster
	// behaves like one of version 0.2, and the other fields are unused.
	Zones int
	// ReplaceAfter is the cluster's setting for how long a node may be down before its replicas are
	// replaced. It is so short here that many crashes and partitions outlast it.
	ReplaceAfter time.Duration
	// ZoneCrashInterval, SettingInterval and LoadInterval are the mean times between crashes of a
	// whole zone, between changes of a node's zone or of the leader zones, and between changes of
	// the load.
	ZoneCrashInterval, SettingInterval, LoadInterval time.Duration
}

// drawPlacement chooses p.Placement at random. It has its own random source, so that a change to
// this function does not change the rest of a seed's plan.
func (p *Plan) drawPlacement() {
	r := rand.New(rand.NewPCG(p.Seed, 0x8ebc6af09c88c6e3))
	// chance counts in thousandths, so 40 % of the managed runs get no zones.
	if !p.Managed || chance(r, 400) {
		return
	}
	p.Zones = pick(r, 1, 2, 3, 3, 3)
	p.ReplaceAfter = time.Duration(5+r.IntN(20)) * time.Second
	p.ZoneCrashInterval = intervalOrNever(r, 40*time.Second, 4*time.Minute)
	p.SettingInterval = intervalOrNever(r, 30*time.Second, 4*time.Minute)
	p.LoadInterval = between(r, 40*time.Second, 3*time.Minute)
}

// load is what the nodes report as their load. It is made up, because the simulated clients'
// requests are too few, and come in bursts.
type load struct {
	weights map[wire.GroupID]placement.Weight
	// lowSpace is the node whose disk is nearly full, or NoNode.
	lowSpace wire.NodeID
}

func zoneName(i int) string { return string(rune('a' + i)) }

// setInitialZones sets the zones and ReplaceAfter in c, the first catalog of a node that founds the
// cluster. It also marks the cluster as upgraded beyond version 0.2, which has neither.
func (p *Plan) setInitialZones(c *catalog.View) {
	if p.Zones == 0 {
		return
	}
	c.Upgraded = true
	// Settings is the catalog's name for the cluster's settings.
	c.Groups[0].Settings.ReplaceAfter = uint64(p.ReplaceAfter / time.Second)
	for i := range c.Topology.Nodes {
		c.Topology.Nodes[i].Zone = zoneName(i % p.Zones)
	}
}

// crashZone crashes all nodes of one zone at once.
func (s *Sim) crashZone() {
	zone := zoneName(s.rng.IntN(s.plan.Zones))
	s.traceAndHash("zone %s crashes", zone)
	for _, n := range s.newestCatalog().Topology.Nodes {
		if n.Zone == zone {
			s.crashAndRestart(s.hosts[n.ID-1])
		}
	}
}

// changeSetting proposes a random change. It either puts a node into another zone or into none, or
// changes the leader zones, the cluster's setting for the zones in which leaders should be.
func (s *Sim) changeSetting() {
	m := s.randomReadyMember()
	if m == nil {
		return
	}

	zone := ""
	if chance(s.rng, 800) {
		zone = zoneName(s.rng.IntN(s.plan.Zones))
	}

	var c catalog.Change = catalog.SetZone{ID: pick(s.rng, s.hosts...).id, Zone: zone}
	was := m.catalog.ClusterSettings()
	if chance(s.rng, 300) {
		settings := was
		settings.LeaderZones = nil
		if zone != "" {
			settings.LeaderZones = []string{zone}
		}
		c = catalog.SetGroupSettings{Was: was, Settings: settings}
	}
	s.traceAndHash("node %d is asked for %T %+v", m.id, c, c)
	s.propose(m, c, func(catalog.Result, error) {})
}

// skewLoad makes the groups of one node busy or large, and sometimes fills that node's disk.
func (s *Sim) skewLoad() {
	h := s.randomHost()
	s.load = load{weights: map[wire.GroupID]placement.Weight{}}
	for g := range s.newestCatalog().Live() {
		if g.ID != wire.MetadataGroup && g.Wants(h.id) {
			s.load.weights[g.ID] = placement.Weight{
				Work:  pick[int64](s.rng, 0, 60, 6000, 6000, 9000),
				Bytes: pick[int64](s.rng, 0, 4<<20, 400<<20),
			}
		}
	}
	if chance(s.rng, 300) {
		s.load.lowSpace = h.id
	}
	s.traceAndHash("the load is now %+v", s.load)
}

// reading returns the load that h reports.
func (s *Sim) reading(h *host) placement.Reading {
	// A disk has 1 TiB, or 2 GiB if it is to be nearly full.
	freeBytes := int64(1 << 40)
	work := map[wire.GroupID]int64{}
	sizes := map[wire.GroupID]int64{}
	if h.id == s.load.lowSpace {
		freeBytes = 2 << 30
	}
	for _, st := range h.engine().Status() {
		w := s.load.weights[st.ID]
		sizes[st.ID] = w.Bytes
		// The planner assumes that a replica may take three times its size on disk.
		freeBytes -= 3 * w.Bytes
		if h.leads(st.ID) {
			work[st.ID] = w.Work
		}
	}
	return placement.NewReading(freeBytes, work, sizes)
}

// collectLoad runs periodically at each host h. If h leads group 0, it collects the load of all
// nodes and weighs it, which turns the readings into the planner's input.
//
// The calls to the other nodes take no simulated time. As in the product, each call also tells the
// node the leader's last results: which nodes are short of disk space (Tight), and how many
// replicas and leaderships each has gained or lost in moves for load (Shifts).
func (s *Sim) collectLoad(h *host) {
	h.after(steward.WeighEvery, func() { s.collectLoad(h) })
	readings := map[wire.NodeID]placement.Reading{}
	own := &h.steward.conditions
	// complete says that h leads, and that every node that it has asked has answered.
	complete := h.leads(wire.MetadataGroup)
	for _, other := range s.hosts {
		switch {
		case !h.leads(wire.MetadataGroup) || !other.up || (other != h && !s.link(h.id, other.id).up):
			// This node is not asked. Only the leader asks, and only the nodes that it is connected
			// to.
		case other.paused() || chance(s.rng, s.rate(s.plan.Loss)/4):
			// The node does not answer in time.
			complete = false
		default:
			readings[other.id] = s.reading(other)
			other.steward.conditions.Tight = own.Tight
			other.steward.conditions.Shifts = own.Shifts
		}
	}

	var tight []wire.NodeID
	own.Load, tight = h.steward.scales.Weigh(readings, complete)
	if h.leads(wire.MetadataGroup) {
		own.Tight = tight
	}
	// balanced is the last version of the topology that needed no moves. Reset it, so that the
	// steward plans again. newLoad tells the steward that there is new load to evaluate.
	h.steward.balanced = 0
	h.steward.newLoad = own.Load != nil
}

// observeConditions adds the absent nodes and the load to o, as the product's steward does. An
// absent node is Down, and also Overdue once it has been down for ReplaceAfter. If those lists have
// changed, observeConditions resets o.Balanced, so that the placement is planned again.
func (s *Sim) observeConditions(h *host, o *steward.Observation) {
	if s.plan.Zones == 0 {
		return
	}
	absent := h.steward.absences.Observe(o.View, o.Alive, s.clock())
	c := &h.steward.conditions
	if !slices.Equal(absent.Down, c.Down) || !slices.Equal(absent.Overdue, c.Overdue) {
		c.Down = absent.Down
		c.Overdue = absent.Overdue
		o.Balanced = 0
	}
	o.Conditions, o.Weighed = *c, h.steward.newLoad
}

// pendingPlacement describes a change of placement that the leader of group 0 has yet to propose.
// It returns "" if there is none.
func (s *Sim) pendingPlacement(v *catalog.View) string {
	var c placement.Conditions
	for _, h := range s.remainingMembers() {
		if h.leads(wire.MetadataGroup) {
			c = h.steward.conditions
		}
	}
	if changes := c.Plan(v); len(changes) > 0 {
		return fmt.Sprintf("something is to be planned: %+v", changes[0])
	}
	// Relieve returns the moves that take load off nodes which are busy or low on disk space.
	if relief := c.Relieve(v); len(relief.Commands) > 0 {
		return fmt.Sprintf("a node is to be relieved: %+v", relief.Commands)
	}
	return ""
}

// replaceDeadNode takes a node of a healed cluster down until its replicas have been rebuilt
// elsewhere, and then lets the cluster heal once more. It does so at most once in a run, and only
// if there is a spare node for the replicas. It reports whether it has begun.
func (s *Sim) replaceDeadNode() bool {
	active := nodesIn(s.newestCatalog(), catalog.NodeActive)
	if s.plan.Zones == 0 || s.stats.DeadReplaced > 0 || len(active) <= s.plan.Replicas {
		return false
	}

	h := s.hosts[pick(s.rng, active...)-1]
	limit := s.now + s.plan.ReplaceAfter + placementTime
	s.stats.DeadReplaced++
	s.traceAndHash("node %d stays down until it is replaced", h.id)
	s.crash(h)
	s.awaitReplacement(h, limit)
	return true
}

// awaitReplacement polls until the dead node h votes in no data group, and then begins the healing.
// It fails the run if h still votes after the time limit.
func (s *Sim) awaitReplacement(h *host, limit time.Duration) {
	g, stillVotes := s.dataGroupWithVoter(h.id)
	switch {
	case !stillVotes:
		// Forget since when the cluster has been healed, so that it has to become stable again.
		s.heal.stableSince = 0
		s.beginHealing()
	case s.now > limit:
		s.failIf("liveness", fmt.Errorf("the dead node %d still votes in group %d\n%s", h.id, g, s.report()))
	default:
		s.after(probeInterval, func() { s.awaitReplacement(h, limit) })
	}
}

// dataGroupWithVoter returns the first data group in which node n votes.
func (s *Sim) dataGroupWithVoter(n wire.NodeID) (_ wire.GroupID, found bool) {
	for g := range s.newestCatalog().Live() {
		if g.ID != wire.MetadataGroup && g.Members.IsVoter(n) {
			return g.ID, true
		}
	}
	return 0, false
}
