package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
)

// takeCatalogDown takes the majority from group 0, and leaves a keyspace its own. Three nodes are
// too few for that.
func (r *run) takeCatalogDown(ctx context.Context, x *activeFault) error {
	names, err := r.makeCanaries(ctx, x, canaries)
	if err != nil {
		return err
	}

	groups, err := r.groupsAt(ctx, x.others[0], names)
	if err != nil {
		return err
	}

	for i := 0; i < len(names) && x.nodes == nil; i++ {
		x.nodes = victims(x.others, r.killable(x.others), groups[cluster.Catalog], groups[names[i]])
	}
	x.noEffect = x.nodes == nil
	if x.noEffect {
		x.detail = "no keyspace would keep its majority"
		return nil
	}

	working := r.cluster.Without(x.nodes...)
	end := func() error { return cluster.Start(x.nodes...) }
	switch {
	case x.Variant == schedule.VotersCutOff && r.network.LeftOut() == "":
		end, err = r.isolate(x.nodes)
	case x.Variant == schedule.ColdStart:
		cluster.Kill(r.killable(x.others)...)
		err = cluster.Start(working...)
	default:
		cluster.Kill(x.nodes...)
	}
	if err != nil {
		return err
	}

	testbed.Sleep(ctx, x.For) // a node takes some time to conclude that group 0 is gone
	if err := r.checkMajorities(ctx, x, working, names); err != nil {
		return err
	}

	// its voters have changed at the last moment
	if leader := r.observer.leader(cluster.Catalog); leader != 0 {
		x.noEffect, x.detail = true, fmt.Sprintf("node %d leads group 0", leader)
	}
	return end()
}

// victims chooses nodes among killable without which the members have a majority of keep, and none
// of lose. It returns nil if there are no such nodes.
func victims(members, killable []*cluster.Node, lose, keep protocol.GroupStatus) (chosen []*cluster.Node) {
	for _, n := range cluster.Among(killable, lose.Voters) {
		others := slices.DeleteFunc(slices.Clone(members), func(m *cluster.Node) bool {
			return m == n
		})
		if cluster.HaveMajority(others, keep) {
			members, chosen = others, append(chosen, n)
		}
		if !cluster.HaveMajority(members, lose) {
			return chosen
		}
	}
	return nil
}

// killable returns nodes without the one that --spare protects.
func (r *run) killable(nodes []*cluster.Node) []*cluster.Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *cluster.Node) bool {
		return r.Spare && n.ID == r.Nodes
	})
}

// isolate cuts each of the nodes off from all other members.
func (r *run) isolate(nodes []*cluster.Node) (heal func() error, err error) {
	return r.network.Inject(
		network.Fault{Cut: true},
		network.Between(cluster.IDs(nodes), cluster.IDs(r.cluster.Members())),
	)
}

// silenceNameServers makes the nodes dial each other again while name servers are dead. They are
// dead for the commands too.
func (r *run) silenceNameServers(ctx context.Context, x *activeFault) error {
	names, err := r.makeCanaries(ctx, x, canaries)
	if err != nil {
		return err
	}

	dead := r.nameServers
	if x.Variant == schedule.FirstServer {
		dead = dead[:1]
	}

	for _, s := range dead {
		s.Dropped.Store(0)
		s.Silent.Store(true)
		defer s.Silent.Store(false)
	}
	if x.Variant == schedule.FirstServer {
		var heal func() error
		heal, err = r.isolate(x.nodes)
		if err == nil {
			err = errors.Join(r.holdFault(ctx, x), heal())
		}
	} else {
		err = r.kill(ctx, x)
	}
	if err != nil {
		return err
	}

	err = r.checkMajorities(ctx, x, r.cluster.Members(), names)
	dropped := dead[0].Dropped.Load()
	x.noEffect = x.noEffect || dropped == 0
	x.detail += fmt.Sprintf("; the first server dropped %d questions", dropped)
	return err
}

const (
	// loopUptime is how long a node in a crash loop lives after it first answers.
	loopUptime = 4 * time.Second
	// orphanSeconds is the time to live of a lease that nobody renews. It is longer than a turn of
	// the loop, so the lease never ends if each turn brings a new leader, which gives it its full
	// time again.
	orphanSeconds = 10
)

// crashInLoop kills the leader of a keyspace again and again, until the other nodes have
// been judged.
func (r *run) crashInLoop(ctx context.Context, x *activeFault) error {
	names, err := r.makeCanaries(ctx, x, canaries)
	if err != nil {
		return err
	}

	groups, err := r.groupsAt(ctx, x.others[0], names)
	if err != nil {
		return err
	}

	x.nodes = x.others[:1] // in case the keyspace has no leader, or the one that --spare protects
	for _, n := range r.killable(r.cluster.Members()) {
		if n.ID == int(groups[names[0]].Leader) {
			x.nodes = []*cluster.Node{n}
		}
	}

	n, working, kills := x.nodes[0], r.cluster.Without(x.nodes...), 0
	tasks, ctx := errgroup.WithContext(ctx)
	looping, stop := context.WithCancel(ctx)
	defer stop()

	tasks.Go(func() error {
		for ; looping.Err() == nil; kills++ {
			cluster.Kill(n)
			if err := n.Start(); err != nil {
				return err
			}
			// a node that does not get so far is killed all the same
			_ = retry(looping, probeTimeout, n.Ready)
			testbed.Sleep(looping, loopUptime)
		}
		return nil
	})
	tasks.Go(func() error {
		defer stop()
		end := time.Now().Add(x.For)
		err := each(ctx, names, func(ctx context.Context, name string) error {
			return r.checkExpiry(ctx, working[0], name)
		})
		if err != nil {
			return err
		}
		testbed.Sleep(ctx, time.Until(end))
		return r.checkMajorities(ctx, x, working, names)
	})
	err = tasks.Wait()
	x.detail += fmt.Sprintf("; node %d was killed %d times", n.ID, kills)
	return err
}

// checkExpiry demands that a lease ends which nobody renews.
func (r *run) checkExpiry(ctx context.Context, n *cluster.Node, name string) error {
	var lease *pb.LeaseGrantResponse
	return r.eventually(ctx, judgeMajority, "a lease without a holder ends in "+name, func(ctx context.Context) error {
		testbed.Sleep(ctx, time.Second)
		return callNode(ctx, n, name, probeTimeout, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
			leases := pb.NewLeaseClient(conn)
			if lease == nil {
				lease, err = leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: orphanSeconds})
				if err != nil {
					return err
				}
			}
			left, err := leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: lease.ID})
			if err == nil && left.TTL >= 0 {
				err = fmt.Errorf("it has %d of %d s left", left.TTL, lease.TTL)
			}
			return err
		})
	})
}
