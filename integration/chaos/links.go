package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

// This file injects faults into the network between nodes. A link here is the path of packets from
// one node to another.

// injectNetworkFault injects a fault between the members of the cluster. Clients can reach every
// node throughout, so they can also ask a node that is cut off.
func (r *run) injectNetworkFault(ctx context.Context, active *activeFault) error {
	fault, links := linkFault(active, cluster.IDs(active.nodes), cluster.IDs(active.others))
	return r.holdNetworkFault(ctx, active, fault, links)
}

// holdNetworkFault applies a network fault to the links for the duration of the active fault, and
// records how many packets it affected.
func (r *run) holdNetworkFault(
	ctx context.Context,
	active *activeFault,
	fault network.Fault,
	links []network.Link,
) error {
	before := r.network.Counts()
	heal, err := r.network.Inject(fault, links)
	if err != nil {
		return err
	}
	err = r.holdFault(ctx, active)
	after := r.network.Counts()
	active.noEffect = after.Seen == before.Seen
	active.detail = fmt.Sprintf("%s; meanwhile %d packets were dropped, %d delayed and %d doubled",
		describeNetworkFault(fault), after.Dropped-before.Dropped, after.Delayed-before.Delayed,
		after.Duplicated-before.Duplicated)
	return errors.Join(err, heal())
}

func describeNetworkFault(f network.Fault) string {
	switch {
	case f.Flap > 0:
		return fmt.Sprint("links go down and up every ", f.Flap)
	case f.Mbit > 0:
		return fmt.Sprintf("paths have a round trip of %v and carry %d Mbit/s", 2*f.Delay, f.Mbit)
	case f.Loss > 0:
		return fmt.Sprintf("%.0f%% of the packets are lost", 100*f.Loss)
	case f.Delay > 0:
		return fmt.Sprint("packets are delayed by about ", f.Delay)
	case f.Duplicate > 0:
		return fmt.Sprintf("%.0f%% of the packets come twice", 100*f.Duplicate)
	case f.ICMP:
		return fmt.Sprintf("packets above %d bytes are answered by ICMP", f.MTU)
	case f.MTU > 0:
		return fmt.Sprintf("packets above %d bytes are lost", f.MTU)
	}
	return "links are cut"
}

// pauseCut produces a leader that has been replaced and cannot know it. Cutting its links is not
// enough, because a leader that hears from nobody steps down before its successor begins. So the
// leader, active.nodes[0], is also paused together with its clock, like a suspended virtual
// machine.
//
// When it resumes, it believes that it still leads. Only the confirmation by a majority, which it
// must get for each read, keeps it from serving stale data. In a run without clock faults the clock
// cannot be stopped, and the leader sees that time has passed.
func (r *run) pauseCut(ctx context.Context, active *activeFault) error {
	heal, err := r.network.Inject(linkFault(active, cluster.IDs(active.nodes), cluster.IDs(active.others)))
	if err != nil {
		return err
	}
	// The clock runs at a hundredth of its rate, so it all but stops during the pause.
	err = errors.Join(active.nodes[0].Clock.Drift(0.01), r.pause(ctx, active))
	active.nodes[0].Clock.Heal()
	// The links stay cut for a while, so that clients can ask the old leader before it hears of the
	// new one.
	testbed.Sleep(ctx, 1500*time.Millisecond)
	return errors.Join(err, heal())
}

// delay injects a variant of the fault Delay.
func (r *run) delay(ctx context.Context, active *activeFault) error {
	if active.Variant == schedule.LateAcks {
		return r.delayAcks(ctx, active)
	}
	return r.injectNetworkFault(ctx, active)
}

// delayAcks lets followers commit long before their leader, if that is active.nodes[0]. Every
// second other node gets the leader's entries at once, but its acknowledgements are late. The rest
// have slow disks, so they confirm reads at once, but acknowledge late too. A long path alone would
// hide a stale read index, because the messages of the read would stay behind the acknowledgement.
func (r *run) delayAcks(ctx context.Context, active *activeFault) (err error) {
	delay := time.Duration(60+active.rand.IntN(91)) * time.Millisecond
	var far, slow []int
	for i, n := range active.nodes[1:] {
		if i%2 == 0 || !n.Disk.Mounted() { // A plain disk cannot be slowed.
			far = append(far, n.ID)
			continue
		}
		if err := n.Disk.Slow(delay); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, n.Disk.Slow(0)) }()
		slow = append(slow, n.ID)
	}

	links := network.OneWay(far, cluster.IDs(active.nodes[:1]))
	err = r.holdNetworkFault(ctx, active, network.Fault{Delay: delay}, links)
	active.detail = fmt.Sprintf("the disks of %v are slow, and from %v to %v %s", slow, far, active.nodes[0], active.detail)
	return err
}

// lengthenPaths gives the paths between the present members the round trip of --round-trip. It is
// called before each step, because a node may have joined.
func (r *run) lengthenPaths() error {
	if r.roundTrip == 0 {
		return nil
	}
	if r.shortenPaths != nil {
		if err := r.shortenPaths(); err != nil {
			return err
		}
	}
	members := cluster.IDs(r.cluster.Members())
	var err error
	r.shortenPaths, err = r.network.Inject(network.Fault{Delay: r.roundTrip / 2}, network.OneWay(members, members))
	return err
}

// cutSites injects a fault between some nodes of the cluster and the other site, which is a second
// cluster that follows a keyspace of this one, or is followed by it. The links within each cluster
// stay intact. The fault is a plain cut, a cut that comes and goes (Flapping), or a slow and lossy
// path (Distant).
func (r *run) cutSites(ctx context.Context, active *activeFault) error {
	fault := network.Fault{Cut: true}
	switch active.Variant {
	case schedule.Flapping:
		fault.Flap = time.Duration(200+active.rand.IntN(1300)) * time.Millisecond
	case schedule.Distant:
		fault = network.Fault{
			Delay:  40 * time.Millisecond,
			Jitter: 20 * time.Millisecond,
			Loss:   0.02,
		}
	}
	return r.holdNetworkFault(ctx, active, fault, r.linksToOtherSite(active.nodes))
}

func (r *run) linksToOtherSite(nodes []*cluster.Node) []network.Link {
	return network.Between(cluster.Hosts(nodes), cluster.Hosts(r.second.cluster.Members()))
}

// drawRegions spreads the nodes over regions, and returns the links between those. Either each node
// has its own region, or a minority with the first node is far from the rest.
func drawRegions(active *activeFault, nodes []int) []network.Link {
	if active.rand.IntN(2) == 0 {
		return network.OneWay(nodes, nodes)
	}
	far := 1 + active.rand.IntN((len(nodes)-1)/2)
	return network.Between(nodes[:far], nodes[far:])
}

// linkFault translates an active fault into a network fault and the links that it applies to. side
// has the ids of the fault's nodes, and others has the ids of the other members.
func linkFault(active *activeFault, side, others []int) (network.Fault, []network.Link) {
	randomIn := func(low, high int) int { return low + active.rand.IntN(high-low+1) }
	cut := network.Fault{Cut: true}
	// everywhere is all links among the nodes of side, in both directions. The faults that use it
	// have all members in side.
	everywhere := network.OneWay(side, side)
	switch active.Kind {
	case schedule.OneWay:
		// In the variant "deaf", the nodes of side can send, but receive nothing. Otherwise they
		// can receive, but not send.
		if active.Variant == "deaf" {
			return cut, network.OneWay(others, side)
		}
		return cut, network.OneWay(side, others)
	case schedule.Bridge:
		// The last node of side is the bridge, and keeps all its links. The rest of side is cut off
		// from the others, so a leader there cannot reach a majority directly.
		last := len(side) - 1
		links := network.Between(side[:last], others)
		if active.Variant == schedule.Chain {
			for i := 2; i <= last; i++ {
				links = append(links, network.Between(side[:i-1], side[i:i+1])...)
			}
		}
		return cut, links
	case schedule.HiddenCut:
		return hiddenCut(active, side, others)
	case schedule.Flap:
		cut.Flap = time.Duration(randomIn(200, 1500)) * time.Millisecond
	case schedule.Loss:
		return network.Fault{Loss: float64(randomIn(2, 20)) / 100}, everywhere
	case schedule.Delay:
		switch active.Variant {
		case schedule.LongPath:
			delay := time.Duration(randomIn(40, 150)) * time.Millisecond
			return network.Fault{Delay: delay, Mbit: 100}, drawRegions(active, side)
		case schedule.ThinPath:
			delay := time.Duration(randomIn(15, 40)) * time.Millisecond
			mbit := 1 << randomIn(0, 3)
			return network.Fault{Delay: delay, Mbit: mbit}, drawRegions(active, side)
		}
		delay := time.Duration(randomIn(5, 80)) * time.Millisecond
		return network.Fault{Delay: delay, Jitter: delay / 2}, everywhere
	case schedule.Duplicate:
		return network.Fault{Duplicate: float64(randomIn(10, 50)) / 100}, everywhere
	case schedule.SmallMTU: // The MTU ranges from IPv6's minimum to that of a typical tunnel.
		return network.Fault{MTU: randomIn(1280, 1420)}, everywhere
	case schedule.ShrinkMTU:
		return smallerPath(active.Variant), network.Between(side, others)
	}
	// The remaining kinds, and Flap, cut the links between the two sides in both directions.
	// No node then reaches both sides, so there is no detour. The same holds for OneWay.
	return cut, network.Between(side, others)
}

// hiddenCut is linkFault for the kind HiddenCut. The last of others keeps all its links.
func hiddenCut(active *activeFault, pair, others []int) (network.Fault, []network.Link) {
	cut := network.Fault{Cut: true}
	both := network.OneWay(pair, pair)
	switch active.Variant {
	case schedule.PairOneWay:
		return cut, []network.Link{both[active.rand.IntN(len(both))]}
	case schedule.Star:
		rim := slices.Concat(pair, others[:len(others)-1])
		return cut, network.OneWay(rim, rim)
	case schedule.LossyPair:
		return network.Fault{Loss: 0.5}, both
	}
	return cut, both
}
