// Package bench runs the same loads on several systems in turn, and reports the medians.
//
// A system is one implementation of Raft. A shape is one load, such as writes by some number of
// clients to some number of groups. A job starts one cluster of one system, and measures several
// shapes on it. Each measurement is a sample. A round runs every job once, and the benchmark has
// several rounds.
//
// Each job has a process of its own, so that no cluster inherits the heap of another. The program
// starts itself again for that, with the job in an environment variable.
package bench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/etcd/rig/slowdisk"
	"flotilla/integration/peers/system"
)

// jobVariable is the environment variable that passes a job, as JSON, to the process that runs it.
const jobVariable = "PEERS_JOB"

// olderName is the name of the system that the flag -older adds.
const olderName = "older"

// options holds the command line's flags. The embedded settings are those that each job needs.
type options struct {
	settings
	shapes, systems, older, json, svg string
	rounds                            int
}

// Main runs the program: one job if jobVariable is set, and otherwise the whole benchmark. The
// ratios in the report compare the first system with the others.
func Main(systems ...system.System) {
	slowdisk.Main()
	var err error
	if encoded := os.Getenv(jobVariable); encoded != "" {
		err = serveJob(encoded, systems)
	} else {
		err = parseFlags().run(systems)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "peers:", err)
		os.Exit(1)
	}
}

func parseFlags() *options {
	var o options
	flag.StringVar(
		&o.shapes,
		"shapes",
		allShapes,
		fmt.Sprintf("loads, each KIND[/groups=N][/busy=N][/clients=N][/disk=MS] with a KIND of %v; a disk needs root", kinds),
	)
	flag.StringVar(&o.systems, "systems", "", "names of the systems to run, with commas between (default all)")
	flag.StringVar(&o.older, "older", "", "another build of this `program`, which also runs the first system")
	flag.IntVar(&o.rounds, "rounds", 5, "how often each system runs each shape")
	flag.DurationVar(&o.Time, "time", 20*time.Second, "how long a load is measured, after up to a second to warm up")
	flag.DurationVar(&o.Idle, "idle", 20*time.Second, "how long an idle cluster is measured")
	flag.DurationVar(&o.Settle, "rest", 5*time.Second, "how long a cluster is left alone before idle and wake")
	flag.DurationVar(&o.Timeout, "patience", time.Minute, "by how much a start or a shape may overrun")
	flag.StringVar(&o.Dir, "dir", os.TempDir(), "`directory` for the data, on the disk to measure")
	flag.StringVar(&o.Profiles, "cpuprofile", "", "`directory` for a CPU profile of each system and shape")
	flag.StringVar(&o.json, "json", "", "`file` for all samples and their medians")
	flag.StringVar(&o.svg, "svg", "", "`file` for the chart")
	flag.Parse()
	return &o
}

// run runs all jobs, and prints the report. If a job fails, the others still run and are reported.
func (o *options) run(systems []system.System) error {
	if flag.NArg() > 0 || o.Time <= 0 || o.Idle <= 0 {
		return errors.New("only flags are taken, and -time and -idle must be above 0: see -help")
	}
	jobs, err := o.plan(systems)
	if err != nil {
		return err
	}
	// In namespaces of its own, the program leaves no disk mounted, however it ends.
	if slices.ContainsFunc(jobs, func(j job) bool { return j.Shapes[0].Disk > 0 }) {
		if err := network.Isolate().Err(); err != nil {
			return fmt.Errorf("a shape with a disk: %w", err)
		}
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	r := newReport()
	var failures []error
	for n, j := range jobs {
		began := time.Now()
		if err := j.spawn(ctx, r); err != nil {
			failures = append(failures, fmt.Errorf("%v: %w", &j, err))
		}
		fmt.Fprintf(os.Stderr, "%d of %d: %v took %.1f s\n", n+1, len(jobs), &j, time.Since(began).Seconds())
		if ctx.Err() != nil {
			break
		}
	}

	r.summarize()
	fmt.Print(r.tables())
	if o.json != "" {
		encoded, err := json.MarshalIndent(r, "", " ")
		failures = append(failures, err, os.WriteFile(o.json, encoded, 0o644))
	}
	if o.svg != "" {
		failures = append(failures, os.WriteFile(o.svg, r.chart(), 0o644))
	}
	return errors.Join(failures...)
}

// plan returns the jobs of all rounds. The order of the systems rotates from round to round, so
// that no system always runs first.
func (o *options) plan(known []system.System) (jobs []job, err error) {
	shapes, err := parseShapes(o.shapes)
	if err != nil {
		return nil, err
	}

	systems, err := choose(known, o.systems)
	if err != nil {
		return nil, err
	}

	// The older program takes its turns as one more system, under the name of the first.
	olderAt := len(systems)
	if o.older != "" {
		systems = append(slices.Clip(systems), systems[0])
	}

	for round := range o.rounds {
		// A job is one cluster: one system, with all the shapes that have the same setup.
		for _, cluster := range distinct(shapes, shape.setup) {
			for n := range systems {
				at := (round + n) % len(systems)
				j := job{settings: o.settings, System: systems[at].Name}
				j.Shapes = shapesFor(systems[at], cluster, shapes)
				if at == olderAt {
					j.older = o.older
				}
				if len(j.Shapes) > 0 {
					jobs = append(jobs, j)
				}
			}
		}
	}
	if len(jobs) == 0 {
		return nil, errors.New("nothing to run: there is no round, or no shape suits these systems")
	}
	return jobs, nil
}

// shapesFor returns those of the shapes that have this setup, and that sys can run.
func shapesFor(sys system.System, cluster setup, shapes []shape) (suited []shape) {
	for _, s := range shapes {
		if s.setup() == cluster && s.suits(sys) {
			suited = append(suited, s)
		}
	}
	return suited
}

// choose returns the systems that the comma-separated list names, or all if list is empty.
func choose(known []system.System, list string) (chosen []system.System, err error) {
	if list == "" {
		return known, nil
	}
	names := distinct(known, func(s system.System) string { return s.Name })
	for name := range strings.SplitSeq(list, ",") {
		at := slices.Index(names, name)
		if at < 0 {
			return nil, fmt.Errorf("system %q is none of %v", name, names)
		}
		chosen = append(chosen, known[at])
	}
	return chosen, nil
}

// distinct returns the key of each item, without repetitions, in the order of first appearance.
func distinct[T any, K comparable](items []T, key func(T) K) (keys []K) {
	for _, item := range items {
		if k := key(item); !slices.Contains(keys, k) {
			keys = append(keys, k)
		}
	}
	return keys
}

// spawn runs j in a new process and a new directory. It adds the shapes that were completed to r.
func (j job) spawn(ctx context.Context, r *report) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	j.Dir, err = os.MkdirTemp(j.Dir, "peers-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(j.Dir)
	parents := slices.Repeat([]string{j.Dir}, system.Nodes)
	if ms := j.Shapes[0].Disk; ms > 0 {
		disks, failure := slowdisk.Mount(j.Dir, system.Nodes, time.Duration(ms)*time.Millisecond)
		if failure != nil {
			return failure
		}
		defer func() { err = errors.Join(err, disks.Close()) }()
		parents = disks.Dirs
	}
	for _, parent := range parents {
		dir, err := os.MkdirTemp(parent, "node-")
		if err != nil {
			return err
		}
		j.NodeDirs = append(j.NodeDirs, dir)
	}

	encoded, err := json.Marshal(j)
	if err != nil {
		return err
	}

	// Not every system stops when its context ends, so the process is killed if it takes too long.
	// It may take j.timeLimit() for each shape, and the same again for its start.
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(j.Shapes)+1)*j.timeLimit())
	defer cancel()
	cmd := exec.CommandContext(ctx, cmp.Or(j.older, self))
	cmd.Env = append(os.Environ(), jobVariable+"="+string(encoded))
	cmd.Stderr = os.Stderr
	out, failure := cmd.Output()
	// The process prints one sample for each shape that it has completed, in order.
	for n, in := 0, json.NewDecoder(bytes.NewReader(out)); in.More(); n++ {
		var s sample
		if err := in.Decode(&s); err != nil {
			return errors.Join(failure, err)
		}
		r.add(j.label(), j.Shapes[n], s)
	}
	return failure
}
