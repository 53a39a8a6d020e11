package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"time"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	"github.com/prometheus/procfs"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

var (
	sizingTenants = flag.Int("busy", 30, "sizing: tenants, each with the load of a busy kube-apiserver")
	sizingFor     = flag.Duration("for", time.Hour, "sizing: length of the run; SIGINT or SIGTERM ends it early, with its result")
	sizingEvery   = flag.Duration("every", 3*time.Minute, "sizing: time between two lines of figures")
)

// These are the rules of docs/reference/sizing.md for the resources that one busy kube-apiserver
// uses on a node: cores, MiB of memory, syncs a second, and GiB written a day. ruleAllowedMiB is
// the memory that an operator should provide for it.
const (
	ruleCores, ruleMiB, ruleSyncs, ruleGiBADay = 0.02, 13, 14, 12
	ruleAllowedMiB                             = 46
)

// These are the names of the figures that are measured for one node. They are the keys of a sample,
// which maps names to values. The first three are counters, which are reported as rates. The others
// are gauges, which are also reported as a mean and a peak, under their name with a suffix.
const (
	nodeCores    = "cores"
	nodeSyncs    = "syncs of the log a second"
	nodeWritten  = "GiB written a day"
	nodeMemory   = "memory, MiB"
	nodeLog      = "log, MiB"
	nodeFiles    = "keyspaces' files, MiB"
	nodeDisk     = "disk, MiB"
	nodeOpen     = "open files"
	meanSuffix   = ", mean"
	peakSuffix   = ", peak"
	secondsInDay = 24 * 60 * 60
)

// nodeUse tracks the resource usage of one node through the run. first and last are the samples of
// its first and latest poll, taken at the times firstPolled and lastPolled. sum and peak cover all
// polls.
type nodeUse struct {
	*rig.Member
	first, last, sum, peak  sample
	firstPolled, lastPolled time.Time
	polls                   float64
}

// sizing is the scenario that checks the rules of docs/reference/sizing.md. It runs busy tenants
// for a long time, and prints what each node uses beside what the rules predict:
//  1. It starts a cluster with a keyspace for each tenant. The variable cell describes this setup.
//  2. playAll runs the load, which compacts as Kubernetes does. It polls the nodes meanwhile, and
//     prints a line for each interval.
//  3. printSummary prints the final table.
//  4. The load checks that the keys and the watch events are correct.
//
// A request that fails is only counted, so that the run survives a busy machine.
func sizing(ctx context.Context) error {
	cell := subject{
		Scenario: "sizing",
		Load:     "busy",
		Tenants:  *sizingTenants,
		Active:   *sizingTenants,
	}
	if err := checkOpenFiles([]subject{cell}, 0); err != nil {
		return err
	}

	return withSite(func(s *site) (err error) {
		run := &sizingRun{
			deployment: &deployment{system: rig.Flotilla, site: s, cell: cell},
			causes:     map[string]int64{},
		}
		defer func() { err = errors.Join(err, run.close()) }()
		if err := run.start(ctx); err != nil {
			return err
		}

		for _, m := range run.members() {
			run.nodes = append(run.nodes, &nodeUse{Member: m, sum: sample{}, peak: sample{}})
		}
		if err := run.poll(ctx); err != nil {
			return err
		}

		err = run.playAll(ctx)
		run.printSummary()
		if ctx.Err() != nil {
			fmt.Println("The run was ended early, so keys and events were not checked.")
			return nil
		}
		if err != nil {
			return err
		}

		checked, err := run.load.Check(ctx)
		if err == nil {
			fmt.Printf("%d keys and %d events are right.\n", checked.Keys, checked.Events)
		}
		return err
	})
}

// sizingRun is the state of the scenario sizing.
type sizingRun struct {
	*deployment
	nodes    []*nodeUse
	sizesMiB []float64 // the largest size that each keyspace had at the end of an interval
	// answered counts the requests that were answered, and missed those that were due but
	// never sent.
	answered, missed int64
	// causes counts the failed requests by their error.
	causes map[string]int64
	// played is how long the load has run.
	played time.Duration
	// allSyncs is the syncs a second of all nodes together, including those of other files than the
	// log. It is 0 if the kernel does not count them.
	allSyncs float64
}

// playAll runs the load for the duration of the flag -for, and prints a report after each interval.
func (run *sizingRun) playAll(ctx context.Context) error {
	run.sizesMiB = make([]float64, run.cell.Tenants)
	before, err := run.readCounters()
	for began := time.Now(); err == nil && run.played < *sizingFor; run.played = time.Since(began) {
		var r workload.Result
		r, err = run.playAndPoll(ctx, min(*sizingEvery, *sizingFor-run.played))
		run.answered += r.All.Count
		run.missed += r.Missed
		for cause, n := range r.Causes {
			run.causes[cause] += n
		}

		if after, readErr := run.readCounters(); readErr == nil {
			run.allSyncs = after.since(before, r)[syncsName]
		}
		run.readSizes(ctx)
		err = errors.Join(err, run.reportInterval(time.Since(began), r))
	}
	return err
}

// playAndPoll runs the load for one interval, and polls the nodes meanwhile.
func (run *sizingRun) playAndPoll(ctx context.Context, interval time.Duration) (r workload.Result, err error) {
	poll := func() (float64, error) { return 0, run.poll(ctx) }
	play := func() (err error) {
		r, err = run.play(ctx, interval)
		return err
	}
	// peakDuring calls poll periodically while play runs. The peak that it returns is not needed.
	_, err = peakDuring(min(interval, 2*time.Second), poll, play)
	return r, err
}

func (run *sizingRun) poll(ctx context.Context) (err error) {
	for _, n := range run.nodes {
		err = errors.Join(err, n.poll(ctx))
	}
	return err
}

func (n *nodeUse) poll(ctx context.Context) error {
	proc, err := procfs.NewProc(n.Pid())
	if err != nil {
		return err
	}

	open, openErr := proc.FileDescriptorsLen()
	u, usageErr := usageOf([]*rig.Member{n.Member})
	disk, diskErr := folderMiB(n.Data)
	log, logErr := folderMiB(filepath.Join(n.Data, "log"))
	files, filesErr := folderMiB(filepath.Join(n.Data, "keyspaces"))
	syncs, syncsErr := n.Metric(ctx, "flotilla_log_fdatasyncs_total")
	if err := errors.Join(openErr, usageErr, diskErr, logErr, filesErr, syncsErr); err != nil {
		return fmt.Errorf("node %d: %w", n.ID, err)
	}

	n.lastPolled = time.Now()
	n.last = sample{
		nodeCores: u.cpuSeconds,
		nodeSyncs: syncs,
		// This is the GiB written so far, times the seconds of a day. The method figures divides
		// each counter by the elapsed seconds, which then gives GiB a day.
		nodeWritten: u.writtenMiB / 1024 * secondsInDay,
		nodeMemory:  u.anonymousMiB,
		nodeLog:     log,
		nodeFiles:   files,
		nodeDisk:    disk,
		nodeOpen:    float64(open),
	}
	n.polls++
	if n.first == nil {
		n.firstPolled, n.first = n.lastPolled, n.last
	}

	for name, value := range n.last {
		n.sum[name] += value
		n.peak[name] = max(n.peak[name], value)
	}
	return nil
}

// figures returns the counters as rates since the first poll, and the gauges as their latest value,
// mean and peak.
func (n *nodeUse) figures() sample {
	s := maps.Clone(n.last)
	for name, value := range n.last {
		if name == nodeCores || name == nodeSyncs || name == nodeWritten {
			s[name] = (value - n.first[name]) / max(n.lastPolled.Sub(n.firstPolled), 1).Seconds()
		} else {
			s[name+meanSuffix], s[name+peakSuffix] = n.sum[name]/n.polls, n.peak[name]
		}
	}
	return s
}

// readSizes updates sizesMiB from the keyspaces' status. A keyspace that does not answer keeps its
// earlier size.
func (run *sizingRun) readSizes(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_ = inParallel(len(run.sizesMiB), 32, func(i int) error {
		conn := run.conns[i*len(run.conns)/len(run.sizesMiB)] // The first connection of tenant i.
		st, _ := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		run.sizesMiB[i] = max(run.sizesMiB[i], float64(st.GetDbSizeInUse())/(1<<20))
		return nil
	})
}

// reportInterval prints a line for one interval, and records the figures so far.
func (run *sizingRun) reportInterval(at time.Duration, r workload.Result) (err error) {
	fmt.Printf("%v: %.0f requests/s, p99 %.0f ms, %d failed, %d never sent",
		at.Round(time.Second), r.Rate(), inMs(r.All.P99), r.Failed, r.Missed)
	for _, name := range []string{
		nodeCores, nodeWritten, nodeMemory, nodeMemory + peakSuffix, nodeLog, nodeFiles, nodeOpen,
	} {
		fmt.Printf("; %s %s", name, run.ofNodes(name, "/"))
	}
	fmt.Println()
	for _, n := range run.nodes {
		of := run.cell
		of.Setting = fmt.Sprint("node ", n.ID)
		err = errors.Join(err, record(of, n.figures()))
	}
	return err
}

// ofNodes formats the named figure of all nodes, joined by separator.
func (run *sizingRun) ofNodes(name, separator string) string {
	var texts []string
	for _, n := range run.nodes {
		texts = append(texts, n.figures().text(name))
	}
	return strings.Join(texts, separator)
}

// storage returns three sizes in MiB: that of all keyspaces, that of the largest one, and the space
// that the rules predict for them on a node's disk.
func (run *sizingRun) storage() (total, largest, diskMiB float64) {
	for _, size := range run.sizesMiB {
		// By the rules, a keyspace takes factor times its size on a node's disk.
		factor := 3.25
		if size <= 16 { // The snapshots of a keyspace of up to 16 MiB are full copies.
			factor = 7
		}
		total += size
		largest = max(largest, size)
		diskMiB += factor * size
	}
	return total, largest, diskMiB
}

// printSummary prints the final table, which sets each node's figures beside those that the rules
// of docs/reference/sizing.md give.
func (run *sizingRun) printSummary() {
	tenants := float64(run.cell.Tenants)
	total, largest, diskMiB := run.storage()
	fmt.Printf("\n%s for %v, with up to %.0f MiB in all. %d requests were answered, and %d never sent.\n",
		run.cell.size(), run.played.Round(time.Second), total, run.answered, run.missed)
	for cause, n := range run.causes {
		fmt.Printf("%d failed: %s\n", n, cause)
	}

	fmt.Println("\n| | node 1 | node 2 | node 3 | the tenants add, by the rules | the rules allow |\n|---|--:|--:|--:|--:|--:|")
	// For each figure, add is what the tenants should use, and allow is what the rules tell an
	// operator to provide. 0 means that there is no such rule. The rules allow:
	//   - twice the tenants' cores, plus one core;
	//   - ruleAllowedMiB and 32 KiB of memory for each tenant, plus 512 MiB;
	//   - the tenants' disk space, plus the size of the largest keyspace, plus 4 GiB.
	for _, line := range []struct {
		name       string
		add, allow float64
	}{
		{nodeCores, tenants * ruleCores, 2*tenants*ruleCores + 1},
		{nodeMemory + meanSuffix, tenants * ruleMiB, 0},
		{nodeMemory + peakSuffix, 0, tenants*(ruleAllowedMiB+32.0/1024) + 512},
		{nodeSyncs, tenants * ruleSyncs, 0},
		{nodeWritten, tenants * ruleGiBADay, 0},
		{nodeLog + peakSuffix, 0, 0},
		{nodeFiles + peakSuffix, 0, 0},
		{nodeDisk + peakSuffix, diskMiB, diskMiB + largest + 4096},
		// The rules allow three files for each connection. With one node down, each of the other
		// two has half of the connections.
		{nodeOpen + peakSuffix, 0, 3 * float64(len(run.conns)) / 2},
	} {
		fmt.Printf("| %s | %s | %s | %s |\n",
			line.name, run.ofNodes(line.name, " | "), unlessZero(line.add), unlessZero(line.allow))
	}

	if run.allSyncs > 0 {
		fmt.Printf("\nWith those of all other files, a node makes %.0f syncs a second.\n",
			run.allSyncs/float64(len(run.nodes)))
	}
}

func unlessZero(n float64) string {
	if n == 0 {
		return ""
	}
	return bars.Number(n)
}
