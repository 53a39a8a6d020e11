package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
)

// The scenario "regions" compares flotilla with etcd on long paths between the nodes. Clients are
// always next to the node that they ask.
//
// A connection remembers its losses and its shortest round trip. So a path is in place before its
// nodes start, and each path gets new clusters, which last for all its loads and rounds.
const regionsName = "regions"

// The roles of nodes, as indexes of cluster.Members.
const (
	farNode     = iota // the one that is far away, if the others are near each other
	leadingNode        // where gatherLeaders puts the leaders
	otherNode
)

// nearDelay is the delay in each direction between the zones of one region.
const nearDelay = time.Millisecond

// path is the network between two regions. It is the same in both directions.
type path struct {
	roundTripMs, mbit int
	lossPercent       float64
}

func (p path) roundTrip() time.Duration { return time.Duration(p.roundTripMs) * time.Millisecond }

func (p path) fault() network.Fault {
	return network.Fault{Delay: p.roundTrip() / 2, Mbit: p.mbit, Loss: p.lossPercent / 100}
}

func (p path) String() string {
	text := fmt.Sprintf("%d ms, %d Mbit/s", p.roundTripMs, p.mbit)
	if p.lossPercent > 0 {
		text += fmt.Sprintf(", %g %% loss", p.lossPercent)
	}
	return text
}

// layout describes the clusters of some loads.
type layout struct {
	path path
	// oneFar puts the path only between farNode and the others. Otherwise it is between all nodes.
	oneFar bool
	// zones has a letter for each node. If it is empty, there are three nodes in a, b and c.
	zones   string
	tenants int
	flags   map[*rig.Program][]string
	fill    func(context.Context, *cluster) error
}

// regionLoad is a line of the table.
type regionLoad struct {
	tableLoad
	path path
	// figures names what the line shows. The ratio is that of the first.
	figures []string
}

// world is the network of the scenario. Each cluster gets new hosts in it, so that the systems
// share neither queues nor counts of bytes.
type world struct {
	network *network.Network

	mu       sync.Mutex
	lastHost int
	heal     map[string]func() error // removes the paths of a system's latest hosts
}

func regions(ctx context.Context) error {
	return withNetwork(func(n *network.Network, places []rig.Place) error {
		w := &world{network: n, heal: map[string]func() error{}}
		var loads []tableLoad
		for _, l := range w.loads() {
			loads = append(loads, l.tableLoad)
		}
		comp := comparison{systems: tableSystems(places), scenario: regionsName, setting: setting()}
		return comp.run(ctx, loads, *only)
	})
}

func (w *world) loads() []regionLoad {
	return slices.Concat(w.requestLoads(), w.tenantLoads(), w.nodeLoads())
}

// on returns the loads, set up to share clusters with the layout.
func (w *world) on(l layout, loads ...regionLoad) []regionLoad {
	data := &dataset{
		tenants: l.tenants,
		fill:    l.fill,
		arrange: func(s *system) error { return w.arrange(s, l) },
	}
	for i := range loads {
		loads[i].data = data
		loads[i].path = l.path
	}
	return loads
}

// arrange gives s the hosts, paths and flags of the layout.
func (w *world) arrange(s *system, l layout) error {
	s.Zones = cmp.Or(l.zones, "abc")
	s.Nodes = len(s.Zones)
	s.Flags = slices.Concat(l.flags[s.Server], s.Flags)
	s.Places = nil

	w.mu.Lock()
	defer w.mu.Unlock()
	for range s.Nodes {
		w.lastHost++
		host, err := w.network.Add(w.lastHost)
		if err != nil {
			return err
		}
		// CUBIC is the default of Linux, but not of every machine.
		if err := host.SetCongestionControl("cubic"); err != nil {
			return err
		}
		s.Places = append(s.Places, host)
	}
	return w.replacePaths(s, l)
}

// replacePaths connects the hosts of s. It removes the paths of its earlier hosts, because each
// costs time for every packet. The caller holds mu.
func (w *world) replacePaths(s *system, l layout) error {
	if heal := w.heal[s.name]; heal != nil {
		if err := heal(); err != nil {
			return err
		}
	}

	all := hostsOf(s.Places)
	far, near := all, []int(nil)
	if l.oneFar {
		far, near = all[:farNode+1], all[farNode+1:]
	}
	healFar, err := w.network.Inject(l.path.fault(), network.Between(far, all))
	if err != nil {
		return err
	}
	healNear, err := w.network.Inject(network.Fault{Delay: nearDelay}, network.Between(near, near))
	if err != nil {
		return err
	}
	w.heal[s.name] = func() error { return errors.Join(healFar(), healNear()) }
	return nil
}

func hostsOf(places []rig.Place) (ids []int) {
	for _, place := range places {
		ids = append(ids, place.(*network.Node).ID())
	}
	return ids
}

// sentToFarNode returns the bytes that c's farNode has got from its peers, with all headers.
func (w *world) sentToFarNode(c *cluster) int64 {
	hosts := hostsOf(c.Places)
	return w.network.Carried(network.OneWay(hosts, []int{hosts[farNode]}))
}
