// Command sim runs deterministic simulations of whole clusters. A seed is a number that determines
// one run completely, including its faults. sim runs many seeds until one fails, or one seed with
// its trace, which is the list of its events.
//
//	go run ./integration/hostsim/cmd/sim -seeds 1000   # until the first failure
//	go run ./integration/hostsim/cmd/sim -seed 17 -v   # one seed, a line for each event
//	go run ./integration/hostsim/cmd/sim -seeds 500 -replay-check 20
//
// The last command checks that the simulation is deterministic. It runs 20 of its seeds again in
// another process, and compares the hashes of their traces.
package main

import (
	"bufio"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"time"

	"flotilla/integration/hostsim"
)

// options holds the values of the flags. See main for their meanings.
type options struct {
	first, seeds, seed uint64
	parallel           int
	minutes            float64
	recheck            uint64
	verbose, hash      bool
}

func main() {
	debug.SetGCPercent(400) // collect less often, which trades memory for speed
	var o options
	flag.Uint64Var(&o.seeds, "seeds", 1000, "how many seeds to run")
	flag.Uint64Var(&o.first, "first", 1, "the first seed")
	flag.Uint64Var(&o.seed, "seed", 0, "run this seed alone")
	flag.BoolVar(&o.verbose, "v", false, "with -seed: print every event")
	flag.BoolVar(&o.hash, "hash", false, "print the trace hash of each seed")
	flag.IntVar(&o.parallel, "parallel", 1, "seeds to run at the same time, one goroutine each")
	flag.Float64Var(&o.minutes, "minutes", 0, "begin no further seed after so many minutes; 0 for no limit")
	flag.Uint64Var(&o.recheck, "replay-check", 0, "run so many of the seeds again in another process and compare the hashes")
	flag.Parse()
	if flag.NArg() > 0 || o.parallel < 1 || o.seeds < 1 {
		flag.Usage()
		os.Exit(2)
	}

	out := bufio.NewWriterSize(os.Stdout, 1<<16)
	ok := o.run(out)
	if err := out.Flush(); err != nil || !ok {
		os.Exit(1)
	}
}

// run does what the flags ask for, and reports whether everything has passed.
func (o *options) run(out *bufio.Writer) bool {
	if o.seed != 0 {
		return o.replay(out)
	}
	found := o.search(out)
	if found.failed != nil {
		return checkPassed(out, *found.failed)
	}
	fmt.Fprintf(out, "%s\n", found.stats)
	if o.recheck > 0 {
		return o.replayCheck(out, found)
	}
	return true
}

// replay runs the one seed given with -seed, and reports whether it has passed. hostsim.Draw
// derives the plan of the run from the seed.
func (o *options) replay(out *bufio.Writer) bool {
	if o.hash && !o.verbose {
		r := hostsim.Run(hostsim.Draw(o.seed), nil)
		fmt.Fprintf(out, "hash %d %016x\n", r.Seed, r.Hash)
		return r.Err == nil
	}
	plan := hostsim.Draw(o.seed)
	fmt.Fprintf(out, "%+v\n", plan)
	var lines func(at time.Duration, line string)
	if o.verbose {
		lines = func(at time.Duration, line string) { fmt.Fprintf(out, "%14v  %s\n", at, line) }
	}
	r := hostsim.Run(plan, lines)
	fmt.Fprintf(out, "%s\nhash %d %016x\n", r.Stats, r.Seed, r.Hash)
	return checkPassed(out, r)
}

// checkPassed reports whether the run r has passed. If it has not, checkPassed prints the
// error, and the command that reproduces it.
func checkPassed(out *bufio.Writer, r hostsim.Result) bool {
	if r.Err == nil {
		return true
	}
	fmt.Fprintf(out, "FAIL seed %d: %v\nreplay: go run ./integration/hostsim/cmd/sim -seed %d -v\n",
		r.Seed, r.Err, r.Seed)
	return false
}
