package main

import (
	"fmt"
	"slices"
	"time"

	"flotilla/integration/chaos/cluster"
)

// This file looks for leaks. During a run, the observer samples the goroutines, open files and
// memory of each node's process (recordUsage). At the end, checkLeaks compares early samples of
// each process with late ones (trend), and fails the run if the usage has grown.

// soakTime is how long a process must have lived before it is checked for leaks. In a younger
// process, caches that are still filling would look like a leak.
const soakTime = 10 * time.Minute

// processID identifies one process of a node. A node that is restarted gets a new one.
type processID struct{ node, pid int }

// usageSample is the resource usage of a process at one time of the run.
type usageSample struct {
	at time.Duration
	cluster.Usage
}

// gauges are the resources whose use must not grow over time. Injected faults make their use
// fluctuate, so each may grow by a tenth plus its slack. For example, 100 goroutines may
// become 140.
var gauges = []struct {
	name  string
	slack float64
	read  func(cluster.Usage) float64
}{
	{"goroutines", 30, func(u cluster.Usage) float64 { return u.Goroutines }},
	{"open files", 15, func(u cluster.Usage) float64 { return u.Files }},
	{"MiB of memory", 24, func(u cluster.Usage) float64 { return u.MemoryMiB }},
}

func (o *observer) recordUsage(node int, at time.Duration, u cluster.Usage) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.usage == nil {
		o.usage = map[processID][]usageSample{}
	}
	process := processID{node: node, pid: u.Pid}
	o.usage[process] = append(o.usage[process], usageSample{at: at, Usage: u})
}

// checkLeaks fails the run if the resource usage of a process has grown. It judges only processes
// that have lived for soakTime. Faults kill most processes sooner, so the flag --spare exempts one
// node from such faults.
func (r *run) checkLeaks() {
	r.observer.mu.Lock()
	defer r.observer.mu.Unlock()
	judged := false
	for process, samples := range r.observer.usage {
		uptime := samples[len(samples)-1].at - samples[0].at
		// With eight samples, each quarter that trend looks at has two.
		if uptime < soakTime || len(samples) < 8 {
			continue
		}
		judged = true
		summary, flat := trend(samples)
		summary = fmt.Sprintf("node %d in %v: %s", process.node, uptime.Round(time.Second), summary)
		// The report shows the summary even if nothing has grown.
		r.record.addFact("soak", summary)
		r.board.Count(judgeLeaks, len(samples))
		if !flat {
			r.board.Reject(judgeLeaks, "%s", summary)
		}
	}
	if !judged {
		r.record.addFact("soak", fmt.Sprintf("not judged, because no process lived for %v; see --spare", soakTime))
	}
}

// trend compares, for each gauge, the median of the second quarter of a process's samples with the
// median of the last quarter. It ignores the first quarter, in which the process warms up. flat is
// true if no gauge has grown by more than it may.
func trend(samples []usageSample) (summary string, flat bool) {
	quarter, flat := len(samples)/4, true
	for i, g := range gauges {
		median := func(part []usageSample) float64 {
			var values []float64
			for _, s := range part {
				values = append(values, g.read(s.Usage))
			}
			slices.Sort(values)
			return values[len(values)/2]
		}
		early := median(samples[quarter : 2*quarter])
		late := median(samples[len(samples)-quarter:])
		if i > 0 {
			summary += ", "
		}
		summary += fmt.Sprintf("%.0f to %.0f %s", early, late, g.name)
		flat = flat && late <= early*1.1+g.slack
	}
	return summary, flat
}
