package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
	"flotilla/quictransport"
)

// This file has the faults of one node's path that TCP survives, and that flotilla must survive
// too: a smaller MTU, drops by the node's own firewall, and a missing route. They share a step with
// no other fault, so that judgePaths can charge to them whatever goes wrong.

// fullPacketBytes is the size of a value that fills one packet, and not many more. If all packets
// were full, a stalled connection would fall silent and be replaced, which would hide the stall.
const fullPacketBytes = 1500

// shrinkMTU lowers the MTU between one node and the others. While that lasts, every node must take
// a put that fills a packet, and the lost packets must cost no connection.
func (r *run) shrinkMTU(ctx context.Context, active *activeFault) error {
	if r.cluster.IsEtcd() {
		return r.injectNetworkFault(ctx, active)
	}
	names, err := r.makeCanaries(ctx, active, 1)
	if err != nil {
		return err
	}

	// QUIC looks for a path's size only while it has something to send.
	if err := r.putFullPackets(ctx, "before "+active.Name(), names[0]); err != nil {
		return err
	}

	// A stalled connection may end for any reason, such as silence.
	return r.keepsConnections(ctx, active, anyReason, func() (int, error) {
		fault, links := linkFault(active, cluster.IDs(active.nodes), cluster.IDs(active.others))
		before := r.network.Counts()
		heal, err := r.network.Inject(fault, links)
		if err != nil {
			return 0, err
		}
		began := time.Now()
		err = r.putFullPackets(ctx, "during "+active.Name(), names[0])
		took := time.Since(began)
		if err == nil {
			testbed.Sleep(ctx, active.For-took)
		}
		active.detail = fmt.Sprintf("%s; full puts took %.1f s", describeNetworkFault(fault), took.Seconds())
		return int(r.network.Counts().Dropped - before.Dropped), errors.Join(err, heal())
	})
}

// putFullPackets demands that each member takes a put of fullPacketBytes. when describes the
// situation, for the message if one does not.
func (r *run) putFullPackets(ctx context.Context, when, keyspace string) error {
	return each(ctx, r.cluster.Members(), func(ctx context.Context, n *cluster.Node) error {
		request := &pb.PutRequest{Key: fmt.Append(nil, "full-", n.ID), Value: make([]byte, fullPacketBytes)}
		put := func(ctx context.Context, conn *grpc.ClientConn) error {
			_, err := pb.NewKVClient(conn).Put(ctx, request)
			return err
		}
		what := fmt.Sprintf("%s, %v takes a put that fills a packet", when, n)
		return r.eventually(ctx, judgePaths, what, func(ctx context.Context) error {
			return callNode(ctx, n, keyspace, probeTimeout, put)
		})
	})
}

// dropLocally makes a node's own firewall drop from 0.5 to 2 % of what it sends to other nodes.
func (r *run) dropLocally(ctx context.Context, active *activeFault) error {
	oneIn := 50 + active.rand.IntN(151)
	return r.refuseSends(ctx, active, func(host *network.Node) (int, error) {
		active.detail = fmt.Sprintf("the node's firewall drops one packet in %d", oneIn)
		heal, err := host.DropLocally(oneIn)
		if err != nil {
			return 0, err
		}
		testbed.Sleep(ctx, active.For)
		return heal()
	})
}

// removeRoute takes a node's route away for a moment, about once a second. A moment is far shorter
// than the silence for which a node gives a connection up.
func (r *run) removeRoute(ctx context.Context, active *activeFault) error {
	moment := time.Duration(50+active.rand.IntN(151)) * time.Millisecond
	return r.refuseSends(ctx, active, func(host *network.Node) (total int, _ error) {
		active.detail = fmt.Sprintf("the node has no route for %v of each second", moment)
		for end := time.Now().Add(active.For); time.Now().Before(end) && ctx.Err() == nil; {
			heal, err := host.RemoveRoute()
			if err != nil {
				return total, err
			}
			testbed.Sleep(ctx, moment)
			refused, err := heal()
			if err != nil {
				return total, err
			}
			total += refused
			testbed.Sleep(ctx, time.Second-moment)
		}
		return total, nil
	})
}

// refuseSends runs inject, which makes the kernel of the fault's node refuse some packets, and
// returns their number. No error of the socket may close a connection.
func (r *run) refuseSends(ctx context.Context, active *activeFault, inject func(*network.Node) (int, error)) error {
	host, err := r.network.Add(active.nodes[0].Host())
	if err != nil {
		return err
	}
	return r.keepsConnections(ctx, active, networkError, func() (int, error) {
		refused, err := inject(host)
		active.noEffect = refused == 0
		return refused, err
	})
}

// These labels choose among the reasons for which connections have ended. networkError leaves out
// silence, which a busy machine causes too.
var (
	anyReason    = "reason="
	networkError = fmt.Sprintf("reason=%q", quictransport.ReasonOther)
)

// keepsConnections runs inject, which returns how many packets the fault has cost. If it has cost
// any, no connection of the fault's node may have ended for the given reason meanwhile.
func (r *run) keepsConnections(
	ctx context.Context,
	active *activeFault,
	reason string,
	inject func() (lost int, _ error),
) error {
	n := active.nodes[0]
	before, err := r.countClosed(ctx, n, reason)
	if err != nil {
		return err
	}
	lost, err := inject()
	active.detail += fmt.Sprintf("; %d packets were lost", lost)
	if err != nil || lost == 0 || r.cluster.IsEtcd() {
		return err
	}

	after, err := r.countClosed(ctx, n, reason)
	if err != nil {
		return err
	}
	if closed := after - before; closed > 0 {
		r.board.Reject(judgePaths, "%s has closed %d connections of %v: %s", active.Name(), closed, n, active.detail)
		return errRejected
	}
	r.board.Count(judgePaths, 1)
	return nil
}

// countClosed returns how many of the node's connections have ended for the reason. etcd does not
// say.
func (r *run) countClosed(ctx context.Context, n *cluster.Node, reason string) (int, error) {
	if r.cluster.IsEtcd() {
		return 0, nil
	}
	var count float64
	err := retry(ctx, r.healTimeout, func(ctx context.Context) (err error) {
		count, err = n.Metric(ctx, "flotilla_transport_closed_total", reason)
		return err
	})
	return int(count), err
}

// smallerPath returns the network fault for a variant of ShrinkMTU.
func smallerPath(variant string) network.Fault {
	fault := network.Fault{MTU: 1420}
	if slices.Contains([]string{schedule.Least, schedule.LeastWithICMP}, variant) {
		fault.MTU = 1280
	}
	fault.ICMP = slices.Contains([]string{schedule.TunnelWithICMP, schedule.LeastWithICMP}, variant)
	return fault
}
