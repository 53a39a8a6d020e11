package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
	"flotilla/raft/wire"
)

// This file gives judge.Failovers its evidence. That judge demands that no surviving node fails a
// write.

// removingKinds are the faults by which nodes crash, stop, hang or are cut off as soon as the fault
// begins, and which leave the other nodes alone.
var removingKinds = []schedule.Kind{
	schedule.Kill, schedule.KillMajority, schedule.KillAll, schedule.KillZone, schedule.PowerCut,
	schedule.PowerCutAll, schedule.Pause, schedule.PauseCut, schedule.Partition, schedule.Upgrade,
	schedule.LoseDisk,
}

// impairingKinds are the faults that harm their nodes in another way, or at a moment that is not
// known, and leave the other nodes alone.
var impairingKinds = []schedule.Kind{
	schedule.OneWay, schedule.Bridge, schedule.Flap, schedule.ShrinkMTU,
	schedule.SlowDisk, schedule.HungDisk, schedule.FullDisk, schedule.EIO, schedule.FlipBit, schedule.CutFile,
	schedule.CrashJournal, schedule.CrashFlush, schedule.CrashSweep, schedule.CrashRewrite, schedule.CrashImport,
	schedule.CrashSwitch, schedule.SourceKilled, schedule.ClockJump, schedule.ClockDrift, schedule.Leave,
}

// harmlessKinds are the faults that excuse no failed write. A kind that is in none of the lists
// excuses all writes until the cluster has healed.
var harmlessKinds = []schedule.Kind{
	schedule.Duplicate, schedule.CreateKeyspace, schedule.DeleteKeyspace, schedule.ImportKeyspace,
	schedule.LargeWrite, schedule.BucketDown, schedule.Switch, schedule.CutSites, schedule.SourceCutOff,
	schedule.Join, schedule.Drain, schedule.LocalDrops, schedule.MissingRoute, schedule.Restore,
	schedule.HiddenCut,
}

// The patient writers rush from rushBefore before the loss of a single node until rushAfter
// after it.
const rushBefore, rushAfter = 100 * time.Millisecond, 50 * time.Millisecond

// testsSurvivors reports whether s is a step in which no write at another node may fail. The run
// makes the most of these, because overlapping faults seldom leave a group its majority. With
// --alone, the steps measure gaps instead, which a rush would lengthen.
func (r *run) testsSurvivors(s schedule.Step) bool {
	return s.LosesOneNode() && !r.Alone && len(r.load.PatientKeyspaces()) > 0
}

// recordFaults tells the judge of a step from which the cluster has just healed.
func (r *run) recordFaults(active []*activeFault) {
	healed := time.Now()
	for _, a := range active {
		atOtherSite := a.Kind.Switches() && len(a.nodes) == 0
		fault := judge.Fault{Name: a.Name(), Begin: a.began, Healed: healed}
		switch {
		case atOtherSite, slices.Contains(harmlessKinds, a.Kind):
			continue
		case slices.Contains(removingKinds, a.Kind):
			fault.Removes = cluster.IDs(a.nodes)
		case slices.Contains(impairingKinds, a.Kind):
			fault.Impairs = cluster.IDs(a.nodes)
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
	if r.cluster.IsEtcd() { // It promises nothing, and lacks the metrics.
		r.failovers.Judge(time.Now())
		return
	}

	before := time.Now()
	var asking sync.WaitGroup
	for _, n := range r.cluster.Members() {
		asking.Go(func() {
			reading, err := readMetrics(ctx, n)
			if err != nil {
				r.logf("the writes at %v are exempt from surviving a lost node: %v", n, err)
				return
			}
			r.failovers.AddReading(reading)
		})
	}
	asking.Wait()
	r.failovers.Judge(before)
}

func readMetrics(ctx context.Context, n *cluster.Node) (judge.Reading, error) {
	snapshots, err := n.Metric(ctx, "flotilla_snapshot_installed_total")
	if err != nil {
		return judge.Reading{}, fmt.Errorf("read its metrics: %w", err)
	}
	return judge.Reading{
		Node:      n.ID,
		Pid:       n.Pid(),
		At:        time.Now(),
		Snapshots: int(snapshots),
	}, nil
}
