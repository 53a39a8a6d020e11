package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"time"

	"flotilla/integration/hostsim"
)

// searchResult is the result of a search so far.
//
// A search runs the simulation for a range of seeds, to find one that fails. The range begins at
// options.first, and has options.seeds seeds. A seed determines a whole run: hostsim.Draw turns it
// into a plan, and hostsim.Run carries that out. The run yields a hash of all that happened in it.
// So the same seed must always give the same hash, which replayCheck verifies.
type searchResult struct {
	ran     uint64
	stats   hostsim.Stats
	hashes  map[uint64]uint64 // by seed
	hashSum uint64            // sum of all hashes, which does not depend on the order of the runs
	failed  *hostsim.Result   // the first failure, nil for none
}

func (f *searchResult) add(r *hostsim.Result) {
	f.ran++
	f.stats = f.stats.Plus(r.Stats)
	f.hashes[r.Seed] = r.Hash
	f.hashSum += r.Hash
	if r.Err != nil {
		f.failed = r
	}
}

// search runs the seeds until one fails or all have run. It prints its progress every five seconds.
func (o *options) search(out *bufio.Writer) searchResult {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	began, shown := time.Now(), time.Now()
	found := searchResult{hashes: map[uint64]uint64{}}
	for r := range o.runs(ctx) {
		if found.failed != nil {
			continue // drain the runs that are still in progress
		}
		found.add(&r)
		if o.hash {
			fmt.Fprintf(out, "hash %d %016x\n", r.Seed, r.Hash)
		}
		if found.failed != nil {
			cancel()
		}
		if time.Since(shown) > 5*time.Second {
			shown = time.Now()
			o.progress(out, &found, began)
		}
	}
	o.progress(out, &found, began)
	return found
}

// runs starts o.parallel workers that simulate the seeds, and returns a channel with the results in
// the order in which they finish. No further seed is begun once ctx has ended or o.minutes have
// passed. If o.minutes is 0, there is no time limit.
func (o *options) runs(ctx context.Context) <-chan hostsim.Result {
	seeds := make(chan uint64)
	results := make(chan hostsim.Result)
	var workers sync.WaitGroup
	for range o.parallel {
		workers.Go(func() {
			for seed := range seeds {
				results <- hostsim.Run(hostsim.Draw(seed), nil)
			}
		})
	}

	go func() {
		limit := time.Now().Add(time.Duration(o.minutes * float64(time.Minute)))
		for seed := o.first; seed < o.first+o.seeds && ctx.Err() == nil; seed++ {
			if o.minutes != 0 && !time.Now().Before(limit) {
				break
			}
			seeds <- seed
		}
		close(seeds)
		workers.Wait()
		close(results)
	}()
	return results
}

// progress prints how many seeds have run, and how fast the simulation is.
func (o *options) progress(out *bufio.Writer, f *searchResult, began time.Time) {
	elapsed := time.Since(began)
	fmt.Fprintf(out, "%d of %d seeds, %.1f simulated hours in %v: %.1f hours a minute, %.0f x real time; hash %016x\n",
		f.ran, o.seeds, f.stats.Simulated.Hours(),
		elapsed.Round(time.Second), f.stats.Simulated.Hours()/elapsed.Minutes(),
		f.stats.Simulated.Seconds()/elapsed.Seconds(), f.hashSum)
	_ = out.Flush()
}

// replayCheck runs up to o.recheck of the seeds again, evenly spread over those that have run. Each
// runs in a process of its own. It reports whether all have the same hashes as before.
func (o *options) replayCheck(out *bufio.Writer, f searchResult) bool {
	self, err := os.Executable()
	if err != nil {
		fmt.Fprintf(out, "replay check: %v\n", err)
		return false
	}
	for i := range min(o.recheck, f.ran) {
		seed := o.first + i*f.ran/min(o.recheck, f.ran)
		got, err := exec.Command(self, "-hash", "-seed", strconv.FormatUint(seed, 10)).Output()
		want := fmt.Sprintf("hash %d %016x", seed, f.hashes[seed])
		if err != nil || strings.TrimSpace(string(got)) != want {
			fmt.Fprintf(out, "FAIL replay check: %s here, %q in another process (%v)\n", want, got, err)
			return false
		}
	}
	fmt.Fprintf(out, "replay check: %d seeds have the same hashes in another process\n", min(o.recheck, f.ran))
	return true
}
