package keyspaces

import (
	"context"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/server/internal/activity"
	"flotilla/server/internal/dryrun"
	"flotilla/server/internal/pace"
)

// This file connects package pace, which holds a keyspace to its write rate, to the cluster. It
// also reports how keyspaces fare under their rates.

// creditRequest is the request of creditService.
type creditRequest struct {
	Group flotilla.GroupID
	pace.Request
}

// NewPacer returns what holds this node's writes to the write rate of keyspace id, until ctx ends.
// It is exported for package server/etcd, and of no use to other programs.
func (n *Node) NewPacer(ctx context.Context, id flotilla.GroupID) *pace.Pacer {
	rate := func() uint64 { return n.host.View().WriteRateOf(id) }
	ask := func(ctx context.Context, q pace.Request) (_ pace.Grant, err error) {
		defer n.guard.Recover(id, "drawing credit for writes", &err)
		return callLeader(ctx, n.host, n.host.Group(id), creditService, creditRequest{id, q})
	}
	return pace.New(ctx, rate, ask)
}

// serveCredit grants credit if this node takes itself for the leader. It does not confirm that: a
// deposed leader's credit pays only for writes of nodes that still send their writes to it.
func (n *Node) serveCredit(_ context.Context, _ flotilla.NodeID, q creditRequest) (pace.Grant, error) {
	if replica, _ := n.host.Replica(q.Group); replica.Leader != n.host.NodeID() {
		return pace.Grant{}, &flotilla.Error{Code: flotilla.CodeNotLeader, Group: q.Group, Leader: replica.Leader}
	}
	return n.Tenant(q.Group).bucket.Grant(q.Request), nil
}

// serveWrites handles a call of dryrun.WritesService.
func (n *Node) serveWrites(_ context.Context, _ flotilla.NodeID, ids []flotilla.GroupID) (w dryrun.Writes, _ error) {
	if limits := n.requestLimits.own.Load(); limits != nil {
		w.RequestBytes = limits.Bytes
	}
	if len(ids) == 0 {
		for _, k := range n.host.View().Keyspaces() {
			ids = append(ids, k.Group)
		}
	}
	for _, id := range ids {
		meter := n.tenants.meter(id)
		if meter == nil {
			continue
		}
		if load := meter.RecentRateLoad(); load != (activity.RateLoad{}) {
			w.Keyspaces = append(w.Keyspaces, dryrun.KeyspaceWrites{Group: id, RateLoad: load})
		}
	}
	return w, nil
}

// diagnoseWriteRate returns how keyspace id fares under its write rate, or zero if it has none.
func (n *Node) diagnoseWriteRate(ctx context.Context, id flotilla.GroupID) ops.WriteRate {
	view := n.host.View()
	rate := view.WriteRateOf(id)
	if rate == 0 {
		return ops.WriteRate{}
	}
	g, _ := view.PeekGroup(id)
	load := dryrun.GatherWrites(ctx, n.host, id).ByGroup[id]
	return ops.WriteRate{
		Limit:       int64(rate),
		FromCluster: g.Settings.WriteRate == 0,
		Bytes:       load.Bytes,
		Waits:       load.Waits,
		WaitUS:      load.WaitUS,
	}
}
