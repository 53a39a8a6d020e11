package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

// injectNetworkFault injects any fault of the network. Clients reach every node throughout, so they
// can ask one that is cut off.
func (r *run) injectNetworkFault(ctx context.Context, x *activeFault) error {
	fault, links := linkFault(x, cluster.IDs(x.nodes), cluster.IDs(x.others))
	return r.holdNetworkFault(ctx, x, fault, links)
}

func (r *run) holdNetworkFault(ctx context.Context, x *activeFault, fault network.Fault, links []network.Link) error {
	before := r.network.Counts()
	heal, err := r.network.Inject(fault, links)
	if err != nil {
		return err
	}
	err = r.holdFault(ctx, x)
	after := r.network.Counts()
	x.noEffect = after.Seen == before.Seen
	x.detail = fmt.Sprintf("%s; meanwhile %d packets were dropped, %d delayed and %d doubled",
		description(fault), after.Dropped-before.Dropped, after.Delayed-before.Delayed,
		after.Duplicated-before.Duplicated)
	return errors.Join(err, heal())
}

func description(f network.Fault) string {
	switch {
	case f.Flap > 0:
		return fmt.Sprint("links go down and up every ", f.Flap)
	case f.Loss > 0:
		return fmt.Sprintf("%.0f%% of the packets are lost", 100*f.Loss)
	case f.Delay > 0:
		return fmt.Sprint("packets are delayed by about ", f.Delay)
	case f.Duplicate > 0:
		return fmt.Sprintf("%.0f%% of the packets come twice", 100*f.Duplicate)
	case f.MTU > 0:
		return fmt.Sprintf("packets above %d bytes are lost", f.MTU)
	}
	return "links are cut"
}

// pauseCut makes a leader that has been replaced and cannot know it. A cut alone does not, because
// a leader that hears nobody steps down before its successor begins. So the leader is paused with
// its clock, like a suspended virtual machine. Afterwards only its quorum check keeps its reads
// fresh. In a run without faults of clocks, it sees that time has passed.
func (r *run) pauseCut(ctx context.Context, x *activeFault) error {
	heal, err := r.network.Inject(linkFault(x, cluster.IDs(x.nodes), cluster.IDs(x.others)))
	if err != nil {
		return err
	}
	err = errors.Join(x.nodes[0].Clock.Drift(0.01), r.pause(ctx, x))
	x.nodes[0].Clock.Heal()
	testbed.Sleep(ctx, 1500*time.Millisecond)
	return errors.Join(err, heal())
}

// cutSites injects a fault between some nodes and the other site. The cluster stays whole.
func (r *run) cutSites(ctx context.Context, x *activeFault) error {
	fault := network.Fault{Cut: true}
	switch x.Variant {
	case schedule.Flapping:
		fault.Flap = time.Duration(200+x.rand.IntN(1300)) * time.Millisecond
	case schedule.Distant:
		fault = network.Fault{
			Delay:  40 * time.Millisecond,
			Jitter: 20 * time.Millisecond,
			Loss:   0.02,
		}
	}
	return r.holdNetworkFault(ctx, x, fault, r.linksToOtherSite(x.nodes))
}

func (r *run) linksToOtherSite(nodes []*cluster.Node) []network.Link {
	return network.Between(cluster.Hosts(nodes), cluster.Hosts(r.standby.site.Members()))
}

// linkFault says what x does to which links. side has the ids of its nodes, and others those of the
// other members.
func linkFault(x *activeFault, side, others []int) (network.Fault, []network.Link) {
	between := func(low, high int) int { return low + x.rand.IntN(high-low+1) }
	cut, everywhere := network.Fault{Cut: true}, network.OneWay(side, side)
	switch x.Kind {
	case schedule.OneWay:
		if x.Variant == "deaf" {
			return cut, network.OneWay(others, side)
		}
		return cut, network.OneWay(side, others)
	case schedule.Bridge:
		// The first node is cut off from all but the bridge and its own side, so a leader there
		// loses its direct majority.
		last := len(side) - 1
		return cut, network.Between(side[:last], others)
	case schedule.Flap:
		cut.Flap = time.Duration(between(200, 1500)) * time.Millisecond
	case schedule.Loss:
		return network.Fault{Loss: float64(between(2, 20)) / 100}, everywhere
	case schedule.Delay:
		delay := time.Duration(between(5, 80)) * time.Millisecond
		return network.Fault{Delay: delay, Jitter: delay / 2}, everywhere
	case schedule.Duplicate:
		return network.Fault{Duplicate: float64(between(10, 50)) / 100}, everywhere
	case schedule.SmallMTU: // from the minimum that IPv6 allows to that of a tunnel
		return network.Fault{MTU: between(1280, 1420)}, everywhere
	}
	return cut, network.Between(side, others)
}
