//go:build integration

package placement_test

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

const mib, gib = 1 << 20, 1 << 30

func TestWhatIsNotWorthAMove(t *testing.T) {
	for why, prepare := range map[string]func(*loadSim){
		"little work": func(m *loadSim) { m.loadNode1(40) },
		"nodes are down": func(m *loadSim) {
			m.loadNode1(6000)
			m.conditions.Down = ids{4, 5}
		},
		"balancing by count": func(m *loadSim) {
			m.loadNode1(6000)
			m.v.Groups[0].Settings.CountOnly = true
		},
		"one group has nearly all": func(m *loadSim) {
			m.loadNode1(60)
			m.weights[slices.Min(slices.Collect(maps.Keys(m.weights)))] = placement.Weight{Work: 60_000}
		},
		"large groups that sleep": func(m *loadSim) {
			m.loadNode1(1)
			for id := range m.weights {
				m.weights[id] = placement.Weight{Bytes: gib}
			}
			m.weights[2] = placement.Weight{Work: 60} // so that the load is looked at
		},
	} {
		m := newLoadSim(t, zonedCluster(3, "-----", 100))
		prepare(m)
		if m.rounds(20) > 0 {
			t.Errorf("%s: %d groups have moved", why, len(m.moved))
		}
	}
}

func TestNoiseMovesNothing(t *testing.T) {
	for _, c := range []struct {
		groups int
		work   int64
	}{{300, 36}, {100, 60}, {60, 150}} {
		m := newLoadSim(t, zonedCluster(3, "-----", c.groups))
		for id := range wire.GroupID(c.groups) {
			m.weights[id+1] = placement.Weight{Work: c.work}
		}
		m.random = true
		if m.rounds(360) > 0 {
			t.Errorf("%d groups with %d requests a minute each: %d have moved in an hour",
				c.groups, c.work, len(m.moved))
		}
	}
}

func TestMovesThatFailLeaveNoShifts(t *testing.T) {
	m := newLoadSim(t, zonedCluster(3, "-----", 100))
	m.loadNode1(6000)
	m.v.Groups[0].Settings.CountOnly = true
	m.rounds(5)
	m.v.Groups[0].Settings.CountOnly = false
	rebalancing := m.conditions.Relieve(m.v)
	if shifts := rebalancing.Shifts(m.v); len(rebalancing.Commands) == 0 || len(shifts) > 0 {
		t.Errorf("%d commands that were never proposed have left %v", len(rebalancing.Commands), shifts)
	}
}

// The groups are too small to be listed by a node with ample space.
func TestSmallGroupsAreShedAndComeBack(t *testing.T) {
	m := newLoadSim(t, zonedCluster(3, "-----", 500))
	for id := range wire.GroupID(500) {
		m.weights[id+1] = placement.Weight{Bytes: 900 << 10}
	}

	usedBytes := m.sum(m.bytes)[0]
	for n := range wire.NodeID(5) {
		m.disks[n+1] = 3*usedBytes + 3*(256*mib+usedBytes/2)/2 + 20*mib
	}

	m.disks[1] = 3 * usedBytes
	m.rounds(40)
	if len(m.moved) == 0 || m.rounds(10) > 0 {
		t.Errorf("%d groups have moved, and it does not converge", len(m.moved))
	}

	for n := wire.NodeID(2); n <= 5; n++ {
		if r := m.reading(n); r.Filling() {
			t.Errorf("node %d is filling now: %+v", n, r.Disk)
		}
	}

	clear(m.disks)
	m.rounds(20)
	if votesOn(m.v, 1) < 300 {
		t.Errorf("node 1 has space again, and %d replicas", votesOn(m.v, 1))
	}
}

func TestLeadersStayInTheirZones(t *testing.T) {
	v := zonedCluster(3, "aabbcc", 40)
	v.Groups[0].Settings.LeaderZones = []string{"a"}
	m := newLoadSim(t, v)
	m.loadNode1(6000)
	m.rounds(20)
	leads := map[wire.NodeID]int{}
	for id := range m.weights {
		leads[v.Groups[id].Leader]++
	}
	if len(leads) != 2 || leads[1] > 11 || leads[2] > 11 {
		t.Errorf("the busy groups are led by %v", leads)
	}
}

func TestBytesAreEvenedOut(t *testing.T) {
	m := newLoadSim(t, zonedCluster(3, "------", 120))
	m.loadNode1(40)
	for id := range m.weights {
		m.weights[id] = placement.Weight{Work: 40, Bytes: gib}
	}
	m.rounds(20)
	if bytes := m.sum(m.bytes); 2*slices.Max(bytes) > 3*slices.Min(bytes) || m.rounds(20) > 0 {
		t.Errorf("the nodes have the bytes %v", bytes)
	}
	m.wantIdleGroupsUnmoved()
}

func TestAFillingDiskSheds(t *testing.T) {
	for _, c := range []struct {
		why, zones string
		others     int64
		sheds      bool
	}{
		{"others have space", "-----", 1 << 40, true},
		{"its zone has space", "aabbcc", 1 << 40, true},
		{"it is alone in its zone", "abbcc", 1 << 40, false},
		{"the others would fill", "-----", 12*3*gib + 8*gib, false},
	} {
		m := newLoadSim(t, zonedCluster(3, c.zones, 20))
		for id := range wire.GroupID(20) {
			m.weights[id+1] = placement.Weight{Bytes: gib}
		}

		for _, n := range m.v.Topology.Nodes {
			m.disks[n.ID] = c.others
		}
		usedBytes := m.sum(m.bytes)[0]
		m.disks[1] = 3*usedBytes + gib
		m.rounds(10)
		reading := m.reading(1)
		if shed := len(m.moved); c.sheds && (reading.Filling() || shed > 3) || !c.sheds && shed > 0 {
			t.Errorf("%s: %d groups have moved, and node 1 has %d MiB of space for %d MiB",
				c.why, shed, reading.Room/mib, reading.Held/mib)
		}
		if risks := m.conditions.Unmet(m.v).AtRisk; m.rounds(10) > 0 || len(risks) > 0 {
			t.Errorf("%s: it does not converge, or at risk are %v", c.why, risks)
		}
	}
}

func TestAFillingDiskShedsReadReplicas(t *testing.T) {
	v := zonedCluster(3, "-----", 1)
	v.Groups[1].Settings.ReadReplicas = 1
	m := newLoadSim(t, v)
	m.weights[1], m.disks[4] = placement.Weight{Bytes: gib}, 3*gib
	m.rounds(3)
	if !slices.Equal(v.Groups[1].Learners, ids{5}) {
		t.Errorf("the read replicas are on %v", v.Groups[1].Learners)
	}
}

func TestNewGroupsAvoidAFillingDisk(t *testing.T) {
	for zones, want := range map[string]ids{"----": {2, 3, 4}, "abbc": {1, 2, 4}} {
		voters := (placement.Conditions{Tight: ids{1}}).NewChooser(zonedCluster(3, zones, 0)).Next("").Voters
		if !slices.Equal(voters, want) {
			t.Errorf("%s: a new group is on %v", zones, voters)
		}
	}
}

func TestANewNodeGetsItsShareOfBusyGroups(t *testing.T) {
	m := newLoadSim(t, zonedCluster(3, "---", 60))
	m.loadNode1(6000)
	m.rounds(10)
	m.v.Topology.Nodes = append(m.v.Topology.Nodes, catalog.Node{
		ID:         4,
		Addr:       "n:1",
		Generation: 1,
		State:      catalog.NodeActive,
	})
	m.rounds(30)
	work, count := m.sum(m.work), votesOn(m.v, 4)
	if 100*slices.Max(work) > 125*slices.Min(work) || count < 40 {
		t.Errorf("the nodes have the work %v, and the new one has %d replicas", work, count)
	}
}

// Under any constant load, the moves for zones, numbers, work, bytes and space end, and every
// setting is still met.
func TestRandomLoads(t *testing.T) {
	runs := 2000
	if testenv.Quick() {
		runs /= 10
	}

	moves := 0
	for seed := range uint64(runs) {
		r := rand.New(rand.NewPCG(seed, 23))
		m := randomLoadSim(t, r, int(seed%5))
		for tries := 0; m.rounds(4) > 0; tries++ {
			if tries == 15 {
				t.Fatalf("seed %d: no convergence; the groups have moved so often: %v", seed, m.moved)
			}
		}
		for g := range m.v.Live() {
			if err := checkSettings(m.v, g); err != nil {
				t.Fatalf("seed %d: group %d on %v + %v by %d with %+v: %v",
					seed, g.ID, g.Voters, g.Learners, g.Leader, g.Settings, err)
			}
		}
		moves += len(m.moved)
	}
	if moves < 2*runs {
		t.Errorf("only %d groups have moved in %d worlds", moves, runs)
	}
}

func randomLoadSim(t *testing.T, r *rand.Rand, zoneCount int) *loadSim {
	zones := make([]byte, 2+r.IntN(7))
	for i := range zones {
		zones[i] = "-abcd"[r.IntN(1+zoneCount)]
	}

	v := zonedCluster(1+r.Uint64N(4), string(zones), 1+r.IntN(40))
	for i := range v.Groups {
		if r.IntN(8) == 0 {
			v.Groups[i].Settings.LeaderZones = []string{"a"}
		}
		if i > 0 && r.IntN(8) == 0 {
			v.Groups[i].Settings.ReadReplicas = 1
		}
	}

	m := newLoadSim(t, v)
	for id := range wire.GroupID(len(v.Groups) - 1) {
		m.weights[id+1] = placement.Weight{Work: r.Int64N(2) << r.IntN(16), Bytes: r.Int64N(2) << (18 + r.IntN(16))}
	}

	for i, usedBytes := range m.sum(m.bytes) {
		if r.IntN(3) == 0 {
			m.disks[wire.NodeID(i+1)] = 3*usedBytes + r.Int64N(usedBytes+gib)
		}
	}
	if r.IntN(3) == 0 {
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
			ID:         wire.NodeID(len(zones) + 1),
			Addr:       "n:1",
			Generation: 1,
			State:      catalog.NodeActive,
		})
	}
	return m
}

// All groups have work and sizes. The zones are unequal, so the load stays uneven, and each call
// must find out that no move is allowed.
func BenchmarkRelieve(b *testing.B) {
	zones := make([]byte, 64)
	for i := range zones {
		zones[i] = "abbccccc"[i%8]
	}

	m := newLoadSim(b, zonedCluster(3, string(zones), 10_000))
	for id := range wire.GroupID(10_000) {
		m.weights[id+1] = placement.Weight{Work: 60 + m.r.Int64N(600), Bytes: mib + m.r.Int64N(100*mib)}
	}

	m.rounds(4)
	for name, plan := range map[string]func(){
		"relieve": func() { m.conditions.Relieve(m.v) },
		"plan": func() {
			m.conditions.PlanBulk(m.v, placement.BulkIfLarge)
			m.conditions.Plan(m.v)
		},
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				plan()
			}
		})
	}
}
