package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/schedule"
)

const help = `Runs real nodes under load and faults, and judges what their clients saw.

  scripts/chaos.sh --time 10m --nodes 5 --faults all --seed 1

  --time DURATION    how long faults are injected (default 10m)
  --nodes N          founders of the cluster, 3 to 9 (default 5)
  --faults LIST      kinds and families from below, all or none; -NAME takes one out again (default all)
  --seed N           decides the schedule (default: a random one, which is printed)
  --replication N    voters of each group (default: 5 for an even seed if there are five nodes, else 3)
  --round-trip TIME  a round trip between any two nodes takes this long throughout the run, such as 30ms; faults add to it
  --alone            one fault at a time and at a leader, all kinds equally often: this measures their gaps in service
  --spare            never end the last founder's process, so that a soak can show a leak
  --subject NAME     flotilla, or etcd 3.7 under kills, pauses and faults of the network (default flotilla)
  --program FILE     run this build of flotilla and not the working tree; that leaves out crash points and false clocks
  --plant NAME       build flotilla with a fault, which must then be found: %s
  --rate N           requests per second of the clients whose histories are checked (default 100); with 0, only the
                     writers run that measure gaps
  --heal DURATION    how long the cluster may take to heal after a step (default 1m)
  --size N           MiB of the large keyspace, 6 to 256 (default: 20 from --time 10m on, else 6)
  --cover            build flotilla with coverage, and list the functions of storage, repair and backup that were never entered
  --out DIR          where the run makes its folder (default: the directory for temporary files)
  --plan             print the schedule and run nothing

The faults, by family:
%s
Faults of the network, between the sites and of name servers need root and ip(8), and local-drops also nft(8).
Power cuts, rot and slow, hung, full or failing disks need root and /dev/fuse.
CRASHPOINTS_BIN may name a build with crash points, for runs without false clocks, --plant and --cover.
A run names what it leaves out. It ends at the first rejection, and then keeps histories, logs and data in its folder.
Exit codes: 0 passed, 1 failed, 2 wrong usage, 3 the run itself broke, 130 interrupted. With --plant, 0 means that the fault was found.
`

// The release at which the fault upgrade begins, and its commit. Older ones cannot run beside this
// version.
const lastRelease, lastReleaseCommit = "0.10", "d4ebc0350"

// options holds the settings of one run: the flags that help describes, with every default
// filled in.
//
// faults is the text of --faults, and Kinds, in the embedded Config, is the list of the kinds of
// faults that it selects. Each kind belongs to a family, such as "process" or "network". A kind
// that the run cannot inject is left out (leaveOut).
//
// A plant is a bug that is deliberately built into flotilla, to test that the run finds it. The
// table plants lists them.
type options struct {
	schedule.Config
	faults, subject, plant string
	program                string
	cover                  bool
	rate, sizeMiB          int
	healTimeout, roundTrip time.Duration
	// source is the root of the repository, which scripts/chaos.sh passes.
	source, out string
	plan        bool
	// leftOut has lines for the report. They say which of the requested faults were taken out of
	// Kinds, and why.
	leftOut []string
}

// usage returns the help text, with the names of the plants and one line for each family of faults.
func usage() string {
	var families strings.Builder
	last := ""
	for _, k := range schedule.Kinds() {
		if k.Family() != last {
			last = k.Family()
			fmt.Fprintf(&families, "\n  %-10s", last)
		}
		fmt.Fprint(&families, " ", k)
	}
	list := strings.TrimPrefix(families.String(), "\n") + "\n"
	return fmt.Sprintf(help, names(plants), list)
}

func names[V any](table map[string]V) string {
	return strings.Join(slices.Sorted(maps.Keys(table)), ", ")
}

// parseOptions parses the command line args. Without --seed, the seed is chosenSeed, or a random
// number if chosenSeed is empty.
func parseOptions(args []string, chosenSeed string) (o options, err error) {
	seed, err := strconv.ParseUint(chosenSeed, 10, 64)
	if err != nil {
		seed = rand.Uint64N(1_000_000)
	}

	flags := flag.NewFlagSet("chaos", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.DurationVar(&o.Time, "time", 10*time.Minute, "")
	flags.IntVar(&o.Nodes, "nodes", 5, "")
	flags.StringVar(&o.faults, "faults", "all", "")
	flags.Uint64Var(&o.Seed, "seed", seed, "")
	flags.IntVar(&o.Replication, "replication", 0, "")
	flags.DurationVar(&o.roundTrip, "round-trip", 0, "")
	flags.BoolVar(&o.Alone, "alone", false, "")
	flags.BoolVar(&o.Spare, "spare", false, "")
	flags.StringVar(&o.subject, "subject", "flotilla", "")
	flags.StringVar(&o.program, "program", "", "")
	flags.StringVar(&o.plant, "plant", "", "")
	flags.IntVar(&o.rate, "rate", 100, "")
	flags.DurationVar(&o.healTimeout, "heal", time.Minute, "")
	flags.IntVar(&o.sizeMiB, "size", 0, "")
	flags.BoolVar(&o.cover, "cover", false, "")
	flags.StringVar(&o.out, "out", os.TempDir(), "")
	flags.StringVar(&o.source, "source", ".", "")
	flags.BoolVar(&o.plan, "plan", false, "")
	if err := flags.Parse(args); err != nil {
		return o, err
	}

	if flags.NArg() > 0 {
		return o, fmt.Errorf("%q is no flag", flags.Arg(0))
	}
	o.Kinds, err = schedule.Parse(o.faults)
	if err != nil {
		return o, err
	}

	o.out, err = filepath.Abs(o.out)
	if err != nil {
		return o, err
	}

	o.source, err = filepath.Abs(o.source)
	if err != nil {
		return o, err
	}
	o.fillDefaults()
	return o, o.validate()
}

// defaultSize returns the default for --size, in MiB. In a run of ten minutes or more, the keyspace
// is large enough to exceed all the size thresholds of the nodes that sizes.go lists.
func (o *options) defaultSize() int {
	if o.Time < 10*time.Minute {
		return minSizeMiB
	}
	return 20
}

// defaultReplication returns the default for --replication.
func (o *options) defaultReplication() int {
	switch {
	case o.subject == cluster.Etcd:
		return o.Nodes
	case o.Seed%2 == 0 && o.Nodes >= 5:
		return 5
	}
	return 3
}

// fillDefaults sets the options that were not given, and leaves out the faults that do not fit
// the others.
func (o *options) fillDefaults() {
	o.sizeMiB = cmp.Or(o.sizeMiB, o.defaultSize())
	if o.subject == cluster.Etcd {
		o.leaveOut("etcd gets only kills, pauses and faults of the network", func(k schedule.Kind) bool {
			return k == schedule.Upgrade || (k.Family() != "process" && k.Family() != "network")
		})
	}
	if o.program != "" {
		o.leaveOut("they need a build of their own", func(k schedule.Kind) bool {
			return k.Family() == "crash" || k.Family() == "clock" || k == schedule.CrashSwitch
		})
	}
	// The plant divergingApply is found by a scenario of its own, which runs without faults.
	if o.plant == divergingApply {
		o.Kinds, o.faults = nil, "none"
	}

	o.Replication = cmp.Or(o.Replication, o.defaultReplication())
}

// validate returns all problems of the options, joined into one error.
func (o *options) validate() error {
	var problems []error
	refuse := func(wrong bool, format string, args ...any) {
		if wrong {
			problems = append(problems, fmt.Errorf(format, args...))
		}
	}
	// The kind Sleep is no fault, because it only lets the groups fall asleep before other faults.
	hasFault := slices.ContainsFunc(o.Kinds, func(k schedule.Kind) bool { return k != schedule.Sleep })
	isEtcd := o.subject == cluster.Etcd
	refuse(
		o.Time <= 0 || o.healTimeout <= 0 || o.rate < 0,
		"--time and --heal must be above 0, and --rate not below it",
	)
	refuse(
		o.faults != "none" && !hasFault,
		"--faults leaves no fault to inject; to run without any, say none",
	)
	refuse(o.Time > 30*24*time.Hour, "--time is 720h at most")
	refuse(o.roundTrip < 0 || o.roundTrip > 300*time.Millisecond, "--round-trip must be from 0 to 300ms")
	refuse(o.Nodes < 3 || o.Nodes > 9, "--nodes must be from 3 to 9")
	refuse(o.Replication < 3 || o.Replication > max(o.Nodes, 3), "--replication must be from 3 to the number of nodes")
	refuse(isEtcd && o.Replication != o.Nodes, "every node of etcd has a replica: leave --replication out")
	refuse(!isEtcd && o.subject != "flotilla", "--subject must be flotilla or etcd")
	refuse(o.plant != "" && plants[o.plant].row == "", "--plant must be one of %s", names(plants))
	refuse(o.plant != "" && isEtcd, "--plant needs flotilla")
	refuse(o.cover && (isEtcd || o.plant != ""), "--cover needs flotilla without a planted fault")
	refuse(
		o.program != "" && (isEtcd || o.plant != "" || o.cover),
		"--program goes with none of --subject etcd, --plant and --cover",
	)
	refuse(o.sizeMiB < minSizeMiB || o.sizeMiB > 256, "--size must be from %d to 256", minSizeMiB)
	return errors.Join(problems...)
}

func (o *options) has(k schedule.Kind) bool { return slices.Contains(o.Kinds, k) }

// leaveOut takes the kinds of faults for which matches returns true out of the run, and records
// why. It also appends each to o.faults as "-NAME", so that the method command prints a command
// line without them.
func (o *options) leaveOut(why string, matches func(schedule.Kind) bool) {
	var left []string
	o.Kinds = slices.DeleteFunc(slices.Clone(o.Kinds), func(k schedule.Kind) bool {
		if matches(k) {
			left = append(left, string(k))
			o.faults += ",-" + string(k)
		}
		return matches(k)
	})
	if len(left) > 0 {
		o.leftOut = append(o.leftOut, fmt.Sprintf("%s (%s)", strings.Join(left, ", "), why))
	}
}

// command returns the command line that repeats this run's schedule. Its --faults excludes the
// faults that were left out here, so it gives the same schedule on a machine that supports more.
func (o *options) command() string {
	line := fmt.Sprintf("scripts/chaos.sh --time %v --nodes %d --faults %s --seed %d --replication %d",
		o.Time, o.Nodes, strings.ReplaceAll(o.faults, " ", ""), o.Seed, o.Replication)
	add := func(given bool, flag string) {
		if given {
			line += " --" + flag
		}
	}
	add(o.roundTrip != 0, fmt.Sprint("round-trip ", o.roundTrip))
	add(o.Alone, "alone")
	add(o.Spare, "spare")
	add(o.subject != "flotilla", "subject "+o.subject)
	add(o.program != "", "program "+o.program)
	add(o.plant != "", "plant "+o.plant)
	add(o.rate != 100, fmt.Sprint("rate ", o.rate))
	add(o.healTimeout != time.Minute, fmt.Sprint("heal ", o.healTimeout))
	add(o.sizeMiB != o.defaultSize(), fmt.Sprint("size ", o.sizeMiB))
	add(o.cover, "cover")
	return line
}
