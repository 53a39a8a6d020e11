package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/raft/wire"
)

// zones is the number of zones in a run that has the fault kill-zone.
const zones = 3

// killZone kills the nodes of one zone. Unless the cluster itself says that they cannot stop, all
// groups must take writes without them.
func (r *run) killZone(ctx context.Context, fault *activeFault) error {
	zone := fault.nodes[0].Zone
	// Take all nodes of the zone, except the last founder if --spare protects it.
	fault.nodes = slices.DeleteFunc(r.cluster.Members(), func(n *cluster.Node) bool {
		return n.Zone != zone || r.Spare && n.ID == r.Nodes
	})
	fault.detail = fmt.Sprintf("zone %s, nodes %v", zone, cluster.IDs(fault.nodes))
	// Three voters in three zones must survive the loss of a zone, whatever the cluster says.
	safe := r.Replication == zones ||
		r.cluster.Command(ctx, r.cluster.Members(), "member", "can-stop", "--zone", zone) == nil
	cluster.Kill(fault.nodes...)
	if safe {
		if err := r.awaitWrites(ctx, "without zone "+zone); err != nil {
			return err
		}
	}
	return r.restartLater(ctx, fault)
}

// awaitWrites waits until every steady writer has had a new write acknowledged. when describes the
// situation, for the message of a rejection.
func (r *run) awaitWrites(ctx context.Context, when string) error {
	since := time.Now()
	return r.eventually(ctx, judgePlacement, "all groups take writes "+when, func(context.Context) error {
		return r.observer.servedSince(since)
	})
}

// killForLong keeps a node down until all data groups have replaced it and have their full number
// of voters again. No command tells the cluster that the node is dead.
func (r *run) killForLong(ctx context.Context, fault *activeFault) error {
	dead := wire.NodeID(fault.nodes[0].ID)
	if err := r.retryCommand(ctx, "cluster", "set", "replace-after", schedule.ReplaceAfter.String()); err != nil {
		return err
	}

	cluster.Kill(fault.nodes...)
	err := r.eventually(
		ctx,
		judgePlacement,
		fmt.Sprintf("the dead node %d is replaced", dead),
		func(ctx context.Context) error {
			status, err := r.survey(ctx, fault.others)
			if err != nil {
				return err
			}
			for _, g := range status.Groups {
				replaced := !g.Moving && !slices.Contains(g.Voters, dead) && len(g.Voters) == r.Replication
				if g.ID != wire.MetadataGroup && !replaced {
					return fmt.Errorf("group %d has the voters %v, and wants %v", g.ID, g.Voters, g.WantedVoters)
				}
			}
			return nil
		},
	)
	if err != nil {
		return err
	}

	if err := r.awaitWrites(ctx, fmt.Sprint("without node ", dead)); err != nil {
		return err
	}
	fault.afterStep = func(ctx context.Context) error {
		// Make the delay long again, so that later faults do not get a node replaced.
		return r.retryCommand(ctx, "cluster", "set", "replace-after", "15m")
	}
	return r.restartLater(ctx, fault)
}
