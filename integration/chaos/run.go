package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/load"
	"flotilla/integration/chaos/nameserver"
	"flotilla/integration/chaos/report"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/history"
	"flotilla/internal/testutil/poll"
)

// These are the judges of the driver, which is this program. A judge is a named property that the
// run checks. The run's board counts the checks of each judge, and records a failed check as a
// rejection. The judges of what the clients see are in package judge.
const (
	judgeExits     judge.Name = "no node ends without a cause"
	judgePanics    judge.Name = "no work panics"
	judgeDataKept  judge.Name = "only damage costs a directory"
	judgeHealing   judge.Name = "the cluster heals in time"
	judgeStatus    judge.Name = "status and health tell the truth"
	judgeDiverged  judge.Name = "no replica diverges"
	judgeFiles     judge.Name = "offline verify is clean"
	judgeTenants   judge.Name = "keyspaces come and go whole"
	judgePlacement judge.Name = "zones and dead nodes are survived"
	judgePaths     judge.Name = "a path that TCP survives is survived"
	judgeDetours   judge.Name = "a detour hides a broken path"
	judgeRealCuts  judge.Name = "detours that are off carry nothing"
	judgeMajority  judge.Name = "a keyspace needs only its own majority"
	judgeLogins    judge.Name = "password clients survive a cold start"
	judgeBackup    judge.Name = "the backup brings back what was"
	judgeInPlace   judge.Name = "a restore happens at one moment"
	judgeBulk      judge.Name = "the large keyspace keeps every value"
	judgeCatchUp   judge.Name = "a replica catches up on slow disks"
	judgeRot       judge.Name = "the scrub finds rot below the cache"
	judgeRepair    judge.Name = "a record intact anywhere is not lost"
	judgeRefill    judge.Name = "the backup replaces lost objects"
	judgeStandby   judge.Name = "the standby catches up and is equal"
	judgeSwitches  judge.Name = "switches end with a side that writes"
	judgeOneWriter judge.Name = "only one site takes writes"
	judgeMemory    judge.Name = "nodes keep within their memory"
	judgeLeaks     judge.Name = "goroutines, files and memory stay flat"
)

// errRejected is returned after a judge has rejected something, to end the run. The board has
// the reason.
var errRejected = errors.New("rejected")

// finishTimeout is the least time that a load gets at its end, to read its data back and have its
// last histories judged.
const finishTimeout = 3 * time.Minute

// run is the state of one chaos run. The driver starts a cluster of real processes, and a load,
// which is a set of clients that record histories of their requests. It then takes the steps of a
// schedule. Each step injects some faults, and waits for the cluster to heal. At the end the load
// reads everything back, and the histories are judged.
//
// Besides the load, the driver has clients of its own:
//
//   - tenants creates and deletes keyspaces during the faults.
//   - churn keeps the nodes' storage busy.
//   - bulk writes one large keyspace.
//   - recording writes a keyspace against which restores from the backup are compared.
//   - second is a second site, which follows a keyspace and takes over from it.
//
// exits tracks which exits of node processes the faults explain. observer holds what the driver
// knows of the running cluster. sizes and record collect figures for the report.
//
// The embedded options come from the command line. subject says whether flotilla or etcd is tested,
// from is the release from which an upgrade starts, and plant names a bug that is planted on
// purpose. leaveOut removes kinds of faults from the run.
//
// One goroutine takes the steps, and starts a goroutine for each fault of a step. Fields without a
// lock of their own change only between steps.
type run struct {
	options
	dir   string
	began time.Time
	// interrupted is closed at the first Ctrl-C. The run then ends after the current step.
	interrupted chan struct{}
	// fail ends the run's context, because a judge has rejected something.
	fail func()

	network *network.Network
	cluster *cluster.Cluster
	board   *judge.Board
	samples report.Samples
	// failovers judges the writes that were under way when a replica of their group was struck.
	failovers *judge.Failovers
	// nameServers is empty unless the nodes know each other by name.
	nameServers nameserver.Servers
	// load is the running set of clients, or nil. results has the results of the loads that have
	// ended, and loads counts the loads that were started.
	load    *load.Load
	results []judge.Result
	loads   int
	// loadFailed says that the run was ended by a rejection from one of the load's judges.
	loadFailed atomic.Bool
	// shortenPaths takes back the latest call of lengthenPaths, or is nil.
	shortenPaths func() error

	exits exits
	// restartMu keeps concurrent faults from restarting the same node.
	restartMu sync.Mutex
	observer  observer
	tenants   tenants
	second    secondSite
	churn     churnWriter
	recording recording
	bulk      bulk
	sizes     sizes
	record    record
	// background tracks the goroutines that run until the run's context ends.
	background sync.WaitGroup
	// surveys counts the requests for the cluster's status, so that the nodes can be asked in turn.
	surveys atomic.Int64
	// logsRead is how many bytes of each node's log have been searched for bad news. The key is the
	// node's host number, which is unique across both sites.
	logsRead map[int]int64
	// earlyAnswers has the last reading of each process's counter of early answers.
	earlyAnswers map[processID]float64
}

func newRun(o options, dir string) *run {
	board := judge.NewBoard(filepath.Join(dir, "histories"))
	return &run{
		options:      o,
		dir:          dir,
		began:        time.Now(),
		interrupted:  make(chan struct{}),
		logsRead:     map[int]int64{},
		earlyAnswers: map[processID]float64{},
		board:        board,
		failovers:    board.NewFailovers(cluster.Catalog),
	}
}

// execute does the whole run, and returns the exit code. A rejection by any judge cancels the run's
// context.
func (r *run) execute(outer context.Context, isolation network.Isolation) (int, error) {
	ctx, cancel := context.WithCancel(outer)
	defer cancel()
	r.fail = cancel
	if err := r.setUp(ctx, isolation); err != nil {
		return exitBroken, errors.Join(err, os.RemoveAll(r.dir))
	}
	r.onClose(ctx, r.board.Failed(), cancel)
	err := r.drive(ctx)
	cancel()
	r.background.Wait()
	if r.load != nil {
		r.keepViolations(r.load.Violations())
		r.load.Close()
	}
	return r.conclude(err, outer.Err() != nil)
}

// onClose calls f in the background once the given channel is closed, unless ctx ends first.
func (r *run) onClose(ctx context.Context, signal <-chan struct{}, f func()) {
	r.background.Go(func() {
		select {
		case <-signal:
			f()
		case <-ctx.Done():
		}
	})
}

// setUp leaves out the faults that this machine cannot inject, and prepares the cluster.
func (r *run) setUp(ctx context.Context, isolation network.Isolation) (err error) {
	r.network, err = network.New(isolation, r.Seed)
	if err != nil {
		return err
	}
	// LeftOut says why this machine cannot simulate faults of the network, or is empty if it can.
	if why := r.network.LeftOut(); why != "" {
		r.leaveOut(why, func(k schedule.Kind) bool {
			return k.Family() == "network" ||
				k == schedule.DeadNameServer ||
				k == schedule.CutSites ||
				k == schedule.SourceCutOff
		})
	}
	if why := network.LacksFirewall(); why != "" {
		r.leaveOut(why, func(k schedule.Kind) bool { return k == schedule.LocalDrops })
	}

	if err := r.prepareCoverage(); err != nil {
		return err
	}
	work := filepath.Join(r.dir, workDir)
	cfg := cluster.Config{
		Dir:         work,
		LogDir:      filepath.Join(r.dir, "logs"),
		Program:     cluster.Program{Path: filepath.Join(work, programFile)},
		Nodes:       r.Nodes,
		Replication: r.Replication,
		Network:     r.network,
		Disk:        disk.Mount,
		Seed:        r.Seed,
		Exited:      r.exited,
	}
	if err := r.chooseDisks(&cfg); err != nil {
		return err
	}
	if r.subject == cluster.Etcd {
		cfg.Program.Version = cluster.Etcd
	}
	if r.has(schedule.KillZone) {
		cfg.Zones = zones
	}
	if r.has(schedule.DeadNameServer) {
		r.installNameServers(&cfg)
	}

	// A run may plant a bug in the nodes, to show that a judge finds it.
	cfg.Env = r.plantedEnv
	// The nodes begin with the released version, if one was built for an upgrade.
	cfg.InitialProgram = cluster.Program{Path: filepath.Join(work, releaseFile), Version: lastRelease}
	if _, err := os.Stat(cfg.InitialProgram.Path); err != nil {
		r.leaveOut("the git history lacks the release; try: git fetch --unshallow", func(k schedule.Kind) bool {
			return k == schedule.Upgrade
		})
		cfg.InitialProgram = cfg.Program
	}
	r.cluster, err = cluster.New(ctx, cfg)
	return err
}

// chooseDisks mounts one disk as a trial. Without FUSE it gives the nodes plain directories, where
// the only possible disk faults are those that damage a file.
func (r *run) chooseDisks(cfg *cluster.Config) error {
	trial, err := disk.Mount(filepath.Join(cfg.Dir, "trial"), 0)
	if err == nil {
		return trial.Close()
	}
	if !errors.Is(err, disk.ErrNoFUSE) {
		return err
	}
	r.leaveOut(err.Error(), func(k schedule.Kind) bool {
		return k.Family() == "disk" && k != schedule.FlipBit && k != schedule.CutFile
	})
	cfg.Disk = disk.Plain
	return nil
}

// installNameServers makes the nodes know each other by name. If that is impossible here, it leaves
// out the fault that needs name servers.
func (r *run) installNameServers(cfg *cluster.Config) {
	var err error
	r.nameServers, err = nameserver.Install(r.network, cfg.Dir)
	if err != nil {
		r.leaveOut(err.Error(), func(k schedule.Kind) bool { return k == schedule.DeadNameServer })
		return
	}
	cfg.HostName = nameserver.Name
}

// drive takes the cluster from its first start to its last stop.
func (r *run) drive(ctx context.Context) error {
	fmt.Printf("%s\nthe run's folder is %s\n", r.command(), r.dir)
	for _, what := range r.leftOut {
		fmt.Println("LEFT OUT:", what)
	}
	if err := os.WriteFile(filepath.Join(r.dir, "command"), []byte(r.command()+"\n"), 0o644); err != nil {
		return err
	}
	if err := r.awaitHealing(ctx); err != nil { // awaitHealing starts the nodes that are down.
		return err
	}
	if r.plant == divergingApply {
		// This planted bug has a scenario of its own, without load or faults.
		return r.diverge(ctx)
	}

	if err := r.lengthenPaths(); err != nil {
		return err
	}
	r.background.Go(func() { r.observe(ctx) })
	if err := r.startLoad(ctx); err != nil {
		return err
	}

	start, steps := time.Now(), schedule.Plan(r.Config)
	r.record.planned = len(steps)
	for _, s := range steps {
		if !r.waitUntil(ctx, start.Add(s.At)) || time.Since(start) > r.Time {
			break
		}
		if err := r.runStep(ctx, s); err != nil {
			return err
		}
		// Once the last node is upgraded, finalize under load, so that the rest of the run tests
		// what the top level adds. Then restart the load, with the driver's own clients.
		if s.Faults[0].Kind == schedule.Upgrade && r.oldVersion() == "" {
			if err := r.retryCommand(ctx, "cluster", "upgrade", "--finalize"); err != nil {
				return err
			}
			if err := r.finishLoad(ctx); err != nil {
				return err
			}
			if err := r.startLoad(ctx); err != nil {
				return err
			}
		}
	}

	r.waitUntil(ctx, start.Add(r.Time))
	if err := r.finishLoad(ctx); err != nil {
		return err
	}
	r.board.LoadStats(r.failovers.Stats())
	r.countEarlyAnswers(ctx)
	return r.lastChecks(ctx)
}

// waitUntil sleeps until t. It reports false if the run was cancelled or interrupted.
func (r *run) waitUntil(ctx context.Context, t time.Time) bool {
	select {
	case <-time.After(time.Until(t)):
	case <-ctx.Done():
	case <-r.interrupted:
	}
	return ctx.Err() == nil && !r.wasInterrupted()
}

func (r *run) wasInterrupted() bool {
	select {
	case <-r.interrupted:
		return true
	default:
		return false
	}
}

// oldVersion returns the released version that some member still runs, or "" if all run the version
// under test.
func (r *run) oldVersion() string {
	for _, n := range r.cluster.Members() {
		if n.Version() != r.cluster.Program.Version {
			return n.Version()
		}
	}
	return ""
}

// startLoad starts the workloads, and the driver's own clients if they are needed.
func (r *run) startLoad(ctx context.Context) error {
	r.loads++
	cfg := load.Config{
		Nodes:     loadNodes(r.cluster),
		NativeTLS: r.cluster.NativeTLS,
		EtcdTLS:   r.cluster.EtcdTLS,
		HTTP:      r.cluster.HTTP,
		Etcd:      r.cluster.IsEtcd(),
		Rate:      r.rate,
		// Each load of the run gets a range of seeds of its own.
		Seed:   r.Seed + uint64(r.loads)<<32,
		Dir:    filepath.Join(r.dir, "histories", fmt.Sprint("load-", r.loads)),
		Sample: r.sample,
	}
	cfg.Workloads = r.workloads()
	if r.needsOwnClients() {
		err := errors.Join(r.prepareTenants(ctx), r.startChurn(ctx), r.startBulk(ctx), r.startRecording(ctx))
		if err != nil {
			return err
		}
	}

	// On a busy machine, a request of the load's set-up can time out. Each try gets a new seed, so
	// that it does not collide with the data that an earlier try has left behind.
	err := retry(ctx, r.healTimeout, func(ctx context.Context) (err error) {
		cfg.Seed++
		r.observer.forgetWrites()
		r.load, err = load.Start(ctx, cfg)
		return err
	})
	if err != nil {
		return err
	}

	r.onClose(ctx, r.load.Failed(), func() {
		// The load is the cause only if nothing else has ended the run before.
		r.loadFailed.Store(ctx.Err() == nil)
		r.fail()
	})
	if err := r.prepareRestores(ctx); err != nil {
		return err
	}
	if err := r.startStandby(ctx); err != nil {
		return err
	}
	err = r.awaitHealing(ctx) // This also lets the observer see the new keyspaces.
	r.judgeFailovers(ctx)
	return err
}

// workloads returns the workloads that the load is to run. nil means all.
func (r *run) workloads() []load.Workload {
	if r.rate == 0 {
		// Only the steady writers run, which write without a pause to measure gaps in service.
		return []load.Workload{load.Steady}
	}
	return nil
}

// needsOwnClients reports whether the driver's own clients (see run) are to be started.
func (r *run) needsOwnClients() bool {
	// They need the present version of flotilla on all nodes.
	if r.oldVersion() != "" || r.cluster.IsEtcd() {
		return false
	}
	// Faults other than those of processes and the network need files and keyspaces to act on. The
	// driver's own clients supply those, so they then run even with --rate 0.
	needsFiles := slices.ContainsFunc(r.Kinds, func(k schedule.Kind) bool {
		return k.Family() != "process" && k.Family() != "network"
	})
	return r.rate > 0 || needsFiles
}

// loadNodes returns a function that lists the current members of site, for the load.
func loadNodes(site *cluster.Cluster) func() []load.Node {
	return func() []load.Node {
		return testbed.Map(site.Members(), func(n *cluster.Node) load.Node {
			return load.Node{
				ID:      n.Host(),
				Native:  n.Peer,
				Etcd:    n.Addr,
				HTTP:    "http://" + n.HTTP,
				EtcdTLS: site.EtcdTLS,
			}
		})
	}
}

// sample records a request of the load for the report.
//
// The report shows the gaps in service of each group, from the operations whose Group is set. Only
// the writes of the steady writers get a Group, because those clients never pause. The other
// clients make pauses of their own, which would look like gaps.
//
// The writer of the keyspace that moves between the two sites (load.Moving) gets none either,
// because its gaps depend on when the driver moves it. The observer is still told of its writes.
func (r *run) sample(s load.Sample) {
	op := report.Op{
		Start:  s.Begin.Sub(r.began),
		End:    s.Begin.Sub(r.began) + s.Latency,
		Write:  s.Write,
		Failed: s.Outcome != history.OK,
	}
	if s.Write && (s.Workload == load.Steady || s.Workload == load.SteadyKV) {
		op.Group = s.Group
	}
	if op.Group != "" || (s.Write && s.Workload == load.Moving) {
		r.observer.recordWrite(s)
	}
	if s.Workload == load.Patient {
		r.failovers.AddWrite(judge.Write{
			Group: s.Group,
			Node:  s.Node,
			Begin: s.Begin,
			End:   s.Begin.Add(s.Latency),
			Err:   s.Err,
		})
	}
	r.samples.Add(op)
}

// finishLoad ends the load. The load reads all its data back, and judges its histories.
func (r *run) finishLoad(ctx context.Context) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	r.printf("reading back, and judging the histories")
	bounded, cancel := context.WithTimeout(ctx, max(finishTimeout, 3*r.healTimeout))
	defer cancel()

	results := r.load.Finish(bounded)
	r.load.Close()
	r.load = nil
	r.observer.forgetWrites()
	// If the run was cancelled from outside the load, a failure to read back is not the
	// cluster's fault.
	if ctx.Err() != nil && !r.loadFailed.Load() {
		return ctx.Err()
	}

	r.judgeFailovers(ctx)
	r.results = append(r.results, results...)
	if slices.ContainsFunc(results, func(v judge.Result) bool { return !v.OK() }) {
		return errRejected
	}
	return nil
}

// keepViolations adds to the results the violations of a load that is abandoned before its end.
func (r *run) keepViolations(violations []judge.Violation) {
	for _, f := range violations {
		r.results = append(r.results, judge.Result{
			Judge:      f.Judge,
			Rejected:   1,
			Violations: []judge.Violation{f},
		})
	}
}

// eventually calls try until it succeeds, and counts one check for the named judge. If the time for
// healing passes first, the judge rejects. what describes the awaited condition.
func (r *run) eventually(ctx context.Context, name judge.Name, what string, try func(context.Context) error) error {
	return r.eventuallyWithin(ctx, r.healTimeout, name, what, try)
}

// eventuallyWithin is like eventually, but with the given time limit.
func (r *run) eventuallyWithin(
	ctx context.Context,
	limit time.Duration,
	name judge.Name,
	what string,
	try func(context.Context) error,
) error {
	err := retry(ctx, limit, try)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		r.board.Reject(name, "%s: not within %v: %v", what, limit, err)
		return errRejected
	}
	r.board.Count(name, 1)
	return nil
}

// retry calls try until it succeeds or the limit has passed. A try that is under way at the limit
// is allowed to finish, so that the error names a real cause and not just a timeout.
func retry(ctx context.Context, limit time.Duration, try func(context.Context) error) (err error) {
	poll.Every(200*time.Millisecond).For(limit).Wait(ctx, func() bool {
		bounded, cancel := context.WithTimeout(ctx, max(limit, 15*time.Second))
		defer cancel()
		err = try(bounded)
		return err == nil
	})
	return err
}
