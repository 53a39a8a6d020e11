package main

import (
	"fmt"
	"slices"
	"time"

	"flotilla/integration/chaos/cluster"
)

// soakTime is how long a process must have lived before its samples can tell a leak from caches
// that fill.
const soakTime = 10 * time.Minute

// processID names one process of a node.
type processID struct{ node, pid int }

type usageSample struct {
	at time.Duration
	cluster.Usage
}

// gauges are the resources whose use must stay flat. Faults make them swing, so each may grow by a
// tenth plus its slack.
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

// judgeLeaks rejects if the resource usage of a process has grown. It judges only processes that
// have lived for soakTime.
func (r *run) judgeLeaks() {
	r.observer.mu.Lock()
	defer r.observer.mu.Unlock()
	judged := false
	for process, samples := range r.observer.usage {
		uptime := samples[len(samples)-1].at - samples[0].at
		if uptime < soakTime || len(samples) < 8 {
			continue
		}
		judged = true
		summary, flat := trend(samples)
		summary = fmt.Sprintf("node %d in %v: %s", process.node, uptime.Round(time.Second), summary)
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
// median of the last quarter. The first quarter is for warming up. flat says that no gauge has
// grown by more than it may.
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
