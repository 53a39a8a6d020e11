package main

import (
	"context"
	"fmt"
)

// A run has tested followers that commit by themselves only if some have done so. This file counts
// the writes that a follower has answered before its leader's reply, for the report.

// countEarlyAnswers reads the counter of each running node. A counter ends with its process, so
// this is called before each step, and at the end. A node that cannot say, such as one of an older
// release, adds nothing.
func (r *run) countEarlyAnswers(ctx context.Context) {
	for _, n := range r.cluster.Members() {
		if !n.Running() || n.Version() != "" {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, probeTimeout)
		count, err := n.Metric(bounded, "flotilla_early_answers_total")
		cancel()
		if err == nil {
			r.earlyAnswers[processID{node: n.ID, pid: n.Pid()}] = count
		}
	}
}

// describeEarlyAnswers returns the report's line. It misses what a process has answered during the
// step that ended it.
func (r *run) describeEarlyAnswers() string {
	total := 0.0
	for _, count := range r.earlyAnswers {
		total += count
	}
	if total == 0 {
		return "NONE was seen; they need two or three voters, and a finalized upgrade"
	}
	return fmt.Sprintf("at least %.0f writes were answered by a follower before its leader's reply", total)
}
