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

// This file has the two faults that test where the cluster places its replicas: the loss of a zone,
// and a node that stays dead for long. Their checks are reported under the name judgePlacement.

// zones is the number of zones in a run that has the fault kill-zone.
const zones = 3

// killZone kills all nodes in the zone of the fault's first node, and restarts them when the
// fault's duration is over. Meanwhile all groups must accept writes, unless the cluster has said
// beforehand that it cannot do without that zone.
func (r *run) killZone(ctx context.Context, fault *activeFault) error {
	zone := fault.nodes[0].Zone
	// Take all nodes of the zone. With the flag --spare, leave out the founding node with the
	// highest id, which must run without a break so that leaks can show.
	fault.nodes = slices.DeleteFunc(r.cluster.Members(), func(n *cluster.Node) bool {
		return n.Zone != zone || (r.Spare && n.ID == r.Nodes)
	})
	fault.detail = fmt.Sprintf("zone %s, nodes %v", zone, cluster.IDs(fault.nodes))
	// safe says that the groups must survive. With three voters (r.Replication) in three zones,
	// that is so whatever the cluster says. Otherwise ask it with `flotilla member can-stop`.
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

// awaitWrites waits until every steady writer, a client that writes to one group without a pause,
// has had a new write acknowledged. when describes the situation, for the message if that does
// not happen.
func (r *run) awaitWrites(ctx context.Context, when string) error {
	since := time.Now()
	return r.eventually(ctx, judgePlacement, "all groups take writes "+when, func(context.Context) error {
		return r.observer.servedSince(since)
	})
}

// killForLong keeps a node down until all data groups have replaced it and have their full number
// of voters again. The cluster must notice by its own means that the node is dead. To make that
// quick, the setting replace-after is shortened for the duration of the step.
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
	// afterStep runs when all faults of this step of the run have ended.
	fault.afterStep = func(ctx context.Context) error {
		// Make replace-after long again, so that a node that a later fault stops is not replaced.
		return r.retryCommand(ctx, "cluster", "set", "replace-after", "15m")
	}
	return r.restartLater(ctx, fault)
}
