package main

import (
	"flag"
	"fmt"
	"io"
	"os"
	"time"
)

func main() {
	schedules := flag.Int("schedules", 1, "how many schedules to play")
	seed := flag.Uint64("seed", 1, "seed of the first one; each next one has the next")
	verbose := flag.Bool("v", false, "print every step")
	flag.Parse()
	trace := io.Writer(nil)
	if *verbose {
		trace = os.Stdout
	}
	if err := play(os.Stdout, *seed, *schedules, trace); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// play runs the given number of schedules, with the seeds first, first+1 and so on. A schedule is a
// random series of events that both our Raft core and etcd's are put through. play stops at the
// first unexpected difference between the two. It prints statistics to out, and every step to trace
// unless that is nil.
func play(out io.Writer, first uint64, schedules int, trace io.Writer) error {
	total := total{counts: tally{}}
	began := time.Now()
	shown := began
	for i := range schedules {
		err := total.playSchedule(first+uint64(i), trace)
		if now := time.Now(); err != nil || i == schedules-1 || now.Sub(shown) > 5*time.Second {
			shown = now
			seconds := now.Sub(began).Seconds()
			fmt.Fprintf(out, "%d schedules, %d compared steps, %.0f steps/s, %d joint configurations, %d snapshots installed, %d departures of %d kinds\n",
				i+1, total.steps, float64(total.steps)/seconds, total.joints, total.installs,
				total.counts.sum(), len(total.counts))
		}
		if err != nil {
			return err
		}
	}
	total.counts.print(out, total.steps)
	return nil
}

// total holds the statistics of all schedules played so far.
type total struct {
	steps int
	// joints counts joint configurations that a leader has entered.
	joints int
	// installs counts snapshots that replaced a log.
	installs int
	// counts says how often each departure has occurred. A departure is an intended difference
	// between the two cores (departures.go).
	counts tally
}

// playSchedule plays the schedule of one seed, adds its statistics to t, and returns its failure,
// if any.
func (t *total) playSchedule(seed uint64, trace io.Writer) error {
	w := newSimulation(seed, t, trace)
	w.run()
	t.steps += w.steps
	return w.failure
}
