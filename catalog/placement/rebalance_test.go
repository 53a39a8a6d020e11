package placement_test

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// loadSim is a cluster whose groups have requests and sizes. Its nodes report as the product's do,
// and moves take no time.
type loadSim struct {
	t testing.TB
	v *catalog.View
	// weights are the true ones. If random is set, the requests come at random moments.
	weights map[wire.GroupID]placement.Weight
	random  bool
	r       *rand.Rand
	// disks has the free space of a node without replicas, if that is not ample.
	disks map[wire.NodeID]int64

	aggregator placement.Scales
	conditions placement.Conditions
	// moved counts how often each group was placed again.
	moved map[wire.GroupID]int
}

func newLoadSim(t testing.TB, v *catalog.View) *loadSim {
	converge(t, v, placement.Conditions{})
	return &loadSim{
		t: t, v: v, r: rand.New(rand.NewPCG(1, 23)),
		weights: map[wire.GroupID]placement.Weight{}, disks: map[wire.NodeID]int64{}, moved: map[wire.GroupID]int{},
	}
}

// sum adds up one figure of the groups at each node.
func (m *loadSim) sum(figure func(g *catalog.Group, n wire.NodeID) int64) (sums []int64) {
	for _, n := range m.v.Topology.Nodes {
		sum := int64(0)
		for g := range m.v.Live() {
			if g.Wants(n.ID) {
				sum += figure(g, n.ID)
			}
		}
		sums = append(sums, sum)
	}
	return sums
}

func (m *loadSim) bytes(g *catalog.Group, _ wire.NodeID) int64 { return m.weights[g.ID].Bytes }

// work counts twice at the leader.
func (m *loadSim) work(g *catalog.Group, n wire.NodeID) int64 {
	if g.Leader == n {
		return 2 * m.weights[g.ID].Work
	}
	return m.weights[g.ID].Work
}

func (m *loadSim) reading(n wire.NodeID) placement.Reading {
	freeBytes, known := m.disks[n]
	if !known {
		freeBytes = 1 << 50
	}
	work, sizes := map[wire.GroupID]int64{}, map[wire.GroupID]int64{}
	for g := range m.v.Live() {
		w := m.weights[g.ID]
		if g.Wants(n) {
			sizes[g.ID], freeBytes = w.Bytes, freeBytes-3*w.Bytes
		}
		if g.Leader == n && w.Work > 0 {
			work[g.ID] = m.count(w.Work)
		}
	}
	return placement.NewReading(freeBytes, work, sizes)
}

// count returns the rate that ten seconds show of that many requests a minute.
func (m *loadSim) count(work int64) int64 {
	if !m.random {
		return work
	}
	mean := float64(work) / 6
	return 6 * max(int64(mean+m.r.NormFloat64()*math.Sqrt(mean)+0.5), 0)
}

// rounds does what the leader of group 0 does in that many rounds of readings, and returns in how
// many of them something moved.
func (m *loadSim) rounds(count int) (moving int) {
	for range count {
		before := slices.Clone(m.v.Groups)
		c := &m.conditions
		readings := map[wire.NodeID]placement.Reading{}
		for _, n := range m.v.Topology.Nodes {
			if n.State != catalog.NodeRemoved && !slices.Contains(c.Down, n.ID) {
				readings[n.ID] = m.reading(n.ID)
			}
		}

		c.Load, c.Tight = m.aggregator.Weigh(readings, true)
		if plan := placeCommands(c.Plan(m.v)); len(plan) > 0 {
			applyPlan(m.v, plan)
		} else {
			from := *m.v
			from.Groups = before
			rebalancing := c.Relieve(&from)
			applyPlan(m.v, rebalancing.Commands)
			c.Shifts = rebalancing.Shifts(m.v)
		}

		still := true
		for i, g := range m.v.Groups {
			was := before[i]
			if g.Leader != was.Leader ||
				!slices.Equal(g.Voters, was.Voters) ||
				!slices.Equal(g.Learners, was.Learners) {
				m.moved[g.ID]++
				still = false
			}
		}
		if !still {
			moving++
		}
	}
	return moving
}

// loadNode1 gives work to the groups that node 1 leads.
func (m *loadSim) loadNode1(work int64) {
	for g := range m.v.Live() {
		if g.Leader == 1 {
			m.weights[g.ID] = placement.Weight{Work: work}
		}
	}
}

func (m *loadSim) wantIdleGroupsUnmoved() {
	m.t.Helper()
	for id := range m.moved {
		if m.weights[id].Work == 0 {
			m.t.Fatalf("group %d slept, and has moved", id)
		}
	}
}

func TestBusyGroupsSpreadAndConverge(t *testing.T) {
	for _, zones := range []string{"---", "-----", "aabbcc", "aaabbbccc"} {
		m := newLoadSim(t, zonedCluster(3, zones, 20*len(zones)))
		m.random = true
		m.loadNode1(6000)
		if m.rounds(2) > 0 {
			t.Errorf("%s: a burst has moved %v", zones, m.moved)
		}

		m.rounds(8)
		work := m.sum(m.work)
		if 100*slices.Max(work) > 125*slices.Min(work) && len(zones) < 9 ||
			slices.Max(work) > 11*6000 && len(zones) == 9 {
			t.Errorf("%s: the nodes have the work %v", zones, work)
		}
		if again := m.rounds(360); again > 0 {
			t.Errorf("%s: in the next hour there were moves in %d rounds", zones, again)
		}

		m.wantIdleGroupsUnmoved()
		if risks := m.conditions.Unmet(m.v).AtRisk; len(risks) > 0 {
			t.Errorf("%s: at risk are %v", zones, risks)
		}

		m.aggregator = placement.Scales{} // another node leads group 0
		clear(m.weights)
		if m.rounds(10) > 0 {
			t.Errorf("%s: groups have moved back when the load ended", zones)
		}
	}
}
