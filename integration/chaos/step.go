package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
)

// activeFault is a fault in progress.
//
// A run follows a schedule, which is a list of steps. Each step has one or more faults, which
// happen concurrently, and it ends when the cluster has healed from them. The schedule is drawn in
// advance, when it is not known which nodes will be members or leaders. So it names nodes only by
// rank, their position in an order that is chosen anew for each step (rank). An activeFault adds
// the nodes that those ranks stand for.
type activeFault struct {
	schedule.Fault
	// nodes are the members that the fault strikes, and others are the remaining members.
	nodes, others []*cluster.Node
	rand          *rand.Rand
	// untilReported makes the fault last until the cluster's status and health checks report it.
	untilReported bool
	// detail says what the fault did, for the report. noEffect is set if it found nothing to act
	// on, and then it is not counted.
	detail   string
	noEffect bool
	// began is when the injection began.
	began time.Time
	// ended is set when the fault has ended.
	ended atomic.Bool
	// tenants is set if the step begins with a switch, a fault that moves keyspaces from one
	// cluster (site) to another. It has those keyspaces.
	tenants []*movingTenant
	// afterStep, if set, runs when all faults of the step have ended.
	afterStep func(context.Context) error
	// The functions in onHealed run when the cluster has healed from the step.
	onHealed []func()
}

// injectors has, for each kind of fault, the method that injects the fault, waits for its duration,
// and ends it. An error from such a method ends the run.
var injectors = map[schedule.Kind]func(*run, context.Context, *activeFault) error{
	schedule.Kill:         (*run).kill,
	schedule.KillMajority: (*run).kill,
	schedule.KillAll:      (*run).kill,
	schedule.Pause:        (*run).pause,
	schedule.PauseCut:     (*run).pauseCut,
	schedule.Upgrade:      (*run).upgrade,

	schedule.Partition: (*run).injectNetworkFault,
	schedule.OneWay:    (*run).injectNetworkFault,
	schedule.Bridge:    (*run).injectNetworkFault,
	schedule.Flap:      (*run).injectNetworkFault,
	schedule.HiddenCut: (*run).hideCut,
	schedule.Loss:      (*run).injectNetworkFault,
	schedule.Delay:     (*run).delay,
	schedule.Duplicate: (*run).injectNetworkFault,
	schedule.SmallMTU:  (*run).injectNetworkFault,

	schedule.ShrinkMTU:    (*run).shrinkMTU,
	schedule.LocalDrops:   (*run).dropLocally,
	schedule.MissingRoute: (*run).removeRoute,

	schedule.PowerCut:    (*run).cutPower,
	schedule.PowerCutAll: (*run).cutPower,
	schedule.SlowDisk:    (*run).slowDisk,
	schedule.HungDisk:    (*run).hangDisk,
	schedule.FullDisk:    (*run).fillDisk,
	schedule.EIO:         (*run).failDisk,
	schedule.FlipBit:     (*run).damage,
	schedule.CutFile:     (*run).damage,
	schedule.SlowSyncs:   (*run).catchUp,
	schedule.Rot:         (*run).rot,
	schedule.DamageAll:   (*run).damageAll,

	schedule.CrashJournal: (*run).crash,
	schedule.CrashFlush:   (*run).crash,
	schedule.CrashSweep:   (*run).crash,
	schedule.CrashRewrite: (*run).crash,
	schedule.CrashImport:  (*run).crash,

	schedule.ClockJump:  (*run).jumpClock,
	schedule.ClockDrift: (*run).driftClock,

	schedule.Join:     (*run).join,
	schedule.Drain:    (*run).drain,
	schedule.Leave:    (*run).leave,
	schedule.LoseDisk: (*run).loseDisk,

	schedule.KillZone: (*run).killZone,
	schedule.DeadNode: (*run).killForLong,

	schedule.CatalogDown:    (*run).takeCatalogDown,
	schedule.DeadNameServer: (*run).silenceNameServers,
	schedule.CrashLoop:      (*run).crashInLoop,
	schedule.ColdLogins:     (*run).restartUnderLogins,

	schedule.CreateKeyspace: (*run).createTenant,
	schedule.DeleteKeyspace: (*run).deleteTenant,
	schedule.ImportKeyspace: (*run).importTenant,
	schedule.Restore:        (*run).restoreInPlace,
	schedule.BucketDown:     (*run).takeBucketAway,
	schedule.BucketLoses:    (*run).loseObjects,
	schedule.LargeWrite:     (*run).writeLarge,

	schedule.Switch:       (*run).switchPlanned,
	schedule.CrashSwitch:  (*run).crashInSwitch,
	schedule.SourceKilled: (*run).loseSource,
	schedule.SourceCutOff: (*run).loseSource,
	schedule.CutSites:     (*run).cutSites,
}

// runStep carries out one step, and returns when the cluster has healed from it.
func (r *run) runStep(ctx context.Context, s schedule.Step) error {
	r.countEarlyAnswers(ctx)
	if err := r.lengthenPaths(); err != nil {
		return err
	}
	if s.NeedsDetoursOff() && !r.cluster.IsEtcd() {
		return r.withoutDetours(ctx, func() error { return r.runFaults(ctx, s) })
	}
	return r.runFaults(ctx, s)
}

// runFaults is runStep once the cluster has the settings that the step needs.
func (r *run) runFaults(ctx context.Context, s schedule.Step) error {
	rng := rand.New(rand.NewPCG(s.Seed, 0))
	// A switch is always the first fault of its step. For any other fault, moving is empty.
	moving, err := r.prepareSwitch(ctx, s.Faults[0], rng)
	if err != nil {
		return err
	}

	// If the faults are to meet sleeping groups, pause the client load. wake resumes it.
	wake := func() {}
	if s.Asleep {
		wake = r.idleUntilAsleep(ctx, time.Duration(rng.IntN(5000))*time.Millisecond)
	}
	if s.SlowSyncs {
		r.printf("all syncs take %v", slowSync)
		r.setSyncTime(slowSync)
		defer r.setSyncTime(0)
	}

	if r.testsSurvivors(s) {
		r.failovers.AddTest()
		r.load.Rush(rushBefore + rushAfter)
		testbed.Sleep(ctx, rushBefore)
	}

	// Turn the ranks of the schedule into nodes, and run all faults of the step concurrently.
	ranked := r.rank(s, rng)
	var active []*activeFault
	faults, faultsCtx := errgroup.WithContext(ctx)
	for _, f := range s.Faults {
		fault := &activeFault{
			Fault:         f,
			rand:          rand.New(rand.NewPCG(f.Seed, 0)),
			untilReported: s.AwaitReport,
			tenants:       moving,
		}
		for _, rank := range f.Ranks {
			fault.nodes = append(fault.nodes, ranked[rank])
		}
		fault.others = slices.DeleteFunc(slices.Clone(ranked), func(n *cluster.Node) bool {
			return slices.Contains(fault.nodes, n)
		})
		active = append(active, fault)
		faults.Go(func() error { return r.inject(faultsCtx, fault) })
	}

	err = faults.Wait()
	wake()
	if err != nil {
		return err
	}
	if err := r.finishStep(ctx, active); err != nil {
		return err
	}

	r.recordFaults(active)
	r.judgeFailovers(ctx)
	return nil
}

// leaveFirst returns the faults in the order of their checks. A node that has left counts as a
// member until the check of its own fault, so another check before that could wait for it in vain.
func leaveFirst(active []*activeFault) []*activeFault {
	var leaves, others []*activeFault
	for _, fault := range active {
		if fault.Kind == schedule.Leave {
			leaves = append(leaves, fault)
		} else {
			others = append(others, fault)
		}
	}
	return append(leaves, others...)
}

// finishStep runs when all faults of a step have ended. It runs their own checks, and waits until
// the cluster has healed.
func (r *run) finishStep(ctx context.Context, active []*activeFault) error {
	ended := time.Now()
	for _, fault := range leaveFirst(active) {
		if fault.afterStep != nil {
			if err := fault.afterStep(ctx); err != nil {
				return err
			}
		}
	}

	if err := r.awaitHealing(ctx); err != nil {
		return err
	}
	for _, fault := range active {
		for _, f := range fault.onHealed {
			f()
		}
	}

	// From here on, no node is expected to exit because of this step's faults.
	r.exits.forget()
	r.record.healed(time.Since(ended))
	r.logf("healed after %.1f s", time.Since(ended).Seconds())
	// Check that the keyspaces which faults have created or deleted are as they should be.
	return r.checkTenants(ctx, onlyChanged)
}

// rank orders the members for one step. Rank 0 is the node that the step aims at. With --spare, the
// last of the initial nodes, whose id is r.Nodes, must never be killed, and comes last.
func (r *run) rank(s schedule.Step, rng *rand.Rand) []*cluster.Node {
	nodes := r.cluster.Members()
	rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	killable := nodes
	if r.Spare {
		last := len(nodes) - 1
		i := slices.IndexFunc(nodes, func(n *cluster.Node) bool { return n.ID == r.Nodes })
		nodes[i], nodes[last] = nodes[last], nodes[i]
		killable = nodes[:last]
	}

	// The step's first fault decides which node to aim at.
	switch first := s.Faults[0].Kind; {
	case first == schedule.Upgrade:
		runsOldRelease := func(n *cluster.Node) bool { return n.Version() != "" }
		moveToFront(nodes, runsOldRelease)
	case first == schedule.CrashFlush, first == schedule.CrashSweep, first == schedule.CrashRewrite:
		// These crashes need the keyspace that is overwritten and compacted all the time.
		r.aimAtReplica(s, killable, churnName)
	case first == schedule.SlowSyncs, first == schedule.Rot:
		// These faults need the large keyspace.
		r.aimAtReplica(s, killable, bulkName)
	case first.Switches() && s.AtLeader:
		r.aimAtLeader(killable, movingName)
	case r.testsSurvivors(s):
		// The node is often a follower in the other keyspace, so both roles are tested.
		keyspaces := r.load.PatientKeyspaces()
		r.aimAtLeader(killable, keyspaces[rng.IntN(len(keyspaces))])
	case s.AtLeader:
		leader := r.observer.leader(r.randomTargetGroup(rng))
		moveToFront(killable, func(n *cluster.Node) bool { return n.ID == leader })
	}
	return nodes
}

// moveToFront swaps the first wanted node, if there is one, with nodes[0].
func moveToFront(nodes []*cluster.Node, wanted func(*cluster.Node) bool) {
	if i := slices.IndexFunc(nodes, wanted); i >= 0 {
		nodes[0], nodes[i] = nodes[i], nodes[0]
	}
}

// aimAtReplica moves a voter of the keyspace to the front of nodes. If the step aims at a leader,
// it prefers the keyspace's leader.
func (r *run) aimAtReplica(s schedule.Step, nodes []*cluster.Node, keyspace string) {
	moveToFront(nodes, func(n *cluster.Node) bool { return r.observer.votes(n.ID, keyspace) })
	if s.AtLeader {
		r.aimAtLeader(nodes, keyspace)
	}
}

// aimAtLeader moves the keyspace's leader to the front of nodes, if it is among them.
func (r *run) aimAtLeader(nodes []*cluster.Node, keyspace string) {
	moveToFront(nodes, func(n *cluster.Node) bool { return r.observer.leader(keyspace) == n.ID })
}

// randomTargetGroup chooses the group whose leader a step aims at.
func (r *run) randomTargetGroup(rng *rand.Rand) string {
	groups := r.observer.targetGroups()
	// With --alone, the run's purpose is to measure how long each fault interrupts writes. Leave
	// out the last of the groups, which is group 0, because its interruptions are not measured.
	if r.Alone && len(groups) > 1 {
		groups = groups[:len(groups)-1]
	}
	return groups[rng.IntN(len(groups))]
}

// inject waits for the fault's time within the step, carries the fault out, and records it.
func (r *run) inject(ctx context.Context, fault *activeFault) error {
	if !testbed.Sleep(ctx, fault.After) {
		return ctx.Err()
	}
	ids := cluster.IDs(fault.nodes)
	// For the report, note whether the fault strikes the leader of a group that is written to
	// constantly.
	leads := slices.ContainsFunc(ids, r.observer.leadsSteadyGroup)
	line := fault.Name()
	if len(ids) > 0 {
		line += " at " + strings.Trim(fmt.Sprint(ids), "[]")
	}

	r.printf("%s", line)
	fault.began = time.Now()
	err := injectors[fault.Kind](r, ctx, fault)
	fault.ended.Store(true)
	r.record.add(fault, leads, fault.began.Sub(r.began), time.Since(r.began))
	if fault.detail != "" {
		r.logf("%s: %s", line, fault.detail)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", line, err)
	}
	return nil
}

// holdFault waits for the duration of the fault. If the fault has untilReported set, it also waits
// until status and health report the fault.
func (r *run) holdFault(ctx context.Context, fault *activeFault) error {
	if !testbed.Sleep(ctx, fault.For) {
		return ctx.Err()
	}
	if fault.untilReported && !r.cluster.IsEtcd() {
		return r.awaitReport(ctx, fault)
	}
	return nil
}

// sleepTimeout bounds the wait for groups to sleep. They need two election timeouts after the last
// request has ended.
const sleepTimeout = 8 * time.Second

// idleUntilAsleep pauses the load and waits until the groups sleep. The load resumes after the
// duration quiet, or when wake is called.
func (r *run) idleUntilAsleep(ctx context.Context, quiet time.Duration) (wake func()) {
	r.load.Quiet()
	// churn is the separate writer of the keyspace churnName.
	r.churn.quiet.Store(true)
	err := retry(ctx, sleepTimeout, func(ctx context.Context) error {
		for _, n := range r.cluster.Members() {
			// The keyspace movingName is exempt, because its link to the other site keeps it awake.
			if err := n.Asleep(ctx, movingName); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		r.printf("the load has stopped, but %v", err)
	} else {
		r.printf("the groups sleep")
	}

	r.record.count(schedule.Sleep, err != nil)
	// The timeout and wake both end this context, so the load resumes exactly once.
	waiting, stop := context.WithTimeout(ctx, quiet)
	resumed := make(chan struct{})
	context.AfterFunc(waiting, func() {
		r.churn.quiet.Store(false)
		r.load.Resume()
		close(resumed)
	})
	return func() {
		stop()
		<-resumed
	}
}
