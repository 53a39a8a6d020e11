package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// This file gives judge.Failovers its evidence. That judge demands that writes survive their
// leader.

// removingKinds are the faults by which nodes crash, hang or are cut off, and which leave the other
// nodes alone.
var removingKinds = []schedule.Kind{
	schedule.Kill, schedule.KillMajority, schedule.KillAll, schedule.KillZone, schedule.PowerCut,
	schedule.PowerCutAll, schedule.Pause, schedule.PauseCut, schedule.Partition,
}

// harmlessKinds are the faults that excuse no failed write. A kind that is in neither list excuses
// all writes until the cluster has healed.
var harmlessKinds = []schedule.Kind{
	schedule.Duplicate, schedule.CreateKeyspace, schedule.DeleteKeyspace, schedule.BucketDown,
	schedule.Switch, schedule.CutSites,
}

// recordFaults tells the judge of a step from which the cluster has just healed.
func (r *run) recordFaults(s schedule.Step, began time.Time, active []*activeFault) {
	healed := time.Now()
	if s.SlowSyncs {
		r.failovers.AddFault(judge.Fault{Name: string(schedule.SlowSyncs), Begin: began, Healed: healed})
	}
	for _, a := range active {
		if slices.Contains(harmlessKinds, a.Kind) {
			continue
		}
		fault := judge.Fault{Name: a.Name(), Begin: a.began, Healed: healed}
		if slices.Contains(removingKinds, a.Kind) {
			fault.Removes = cluster.IDs(a.nodes)
		}
		r.failovers.AddFault(fault)
	}
}

// recordViews tells the judge what n has just said about the groups that have a steady writer, and
// about group 0.
func (r *run) recordViews(n *cluster.Node, groups []protocol.GroupStatus) {
	targets := r.observer.targetGroups()
	for _, g := range groups {
		name := r.observer.nameOf(g.ID)
		if !slices.Contains(targets, name) {
			continue
		}
		r.failovers.AddView(judge.View{
			Group:  name,
			Node:   n.ID,
			At:     time.Now(),
			Leader: int(g.Leader),
			Term:   uint64(g.Term),
			Voters: testbed.Map(g.Voters, func(id wire.NodeID) int { return int(id) }),
			Moving: g.Moving,
		})
	}
}

// judgeFailovers reads the nodes' metrics, and has the writes judged that have ended so far. It is
// called while no fault is in force.
func (r *run) judgeFailovers(ctx context.Context) {
	if r.cluster.IsEtcd() || r.oldVersion() != "" {
		r.failovers.Judge(time.Now())
		return
	}

	before := time.Now()
	var asking sync.WaitGroup
	for _, n := range r.cluster.Members() {
		asking.Go(func() {
			reading, err := readMetrics(ctx, n)
			if err != nil {
				r.logf("the writes at %v are exempt from surviving their leader: %v", n, err)
				return
			}
			r.failovers.AddReading(reading)
		})
	}
	asking.Wait()
	r.failovers.Judge(before)
}

func readMetrics(ctx context.Context, n *cluster.Node) (judge.Reading, error) {
	upgradeLevel, levelErr := n.Metric(ctx, "flotilla_upgrade_level")
	snapshots, snapshotsErr := n.Metric(ctx, "flotilla_snapshot_installed_total")
	if err := errors.Join(levelErr, snapshotsErr); err != nil {
		return judge.Reading{}, fmt.Errorf("read its metrics: %w", err)
	}
	return judge.Reading{
		Node:      n.ID,
		Pid:       n.Pid(),
		At:        time.Now(),
		Promises:  upgradeLevel >= float64(level.Version06),
		Snapshots: int(snapshots),
	}, nil
}
