package main

import (
	"strings"
	"testing"
)

// A smoke of the differential proof. `go run . -schedules 100000` is the proof.
func TestSchedules(t *testing.T) {
	sum := total{counts: tally{}}
	for seed := range uint64(1500) {
		if err := sum.playSchedule(seed+1, nil); err != nil {
			t.Fatal(err)
		}
	}
	if per := float64(sum.steps) / 1500; per < 100 {
		t.Errorf("%.0f compared steps a schedule: too few to mean anything", per)
	}
	if sum.joints < 100 || sum.installs < 100 {
		t.Errorf("%d joint configurations, %d snapshots installed in %d steps", sum.joints, sum.installs, sum.steps)
	}
	if len(sum.counts) < 25 {
		t.Errorf("%d kinds of departures in %d steps: schedules do not reach what they should",
			len(sum.counts), sum.steps)
	}
}

// These schedules reach a departure in a way that only one in many thousands does.
func TestRareDepartures(t *testing.T) {
	for _, c := range []struct {
		name string
		seed uint64
		want departure
	}{
		{"a leader leaves a joint configuration before its own write ends", 75486010197, depLeaveSooner},
		{"a leader appends in the step in which a follower becomes unreachable", 214292544483, depProbeUnreachable},
		{"a follower confirms a read, is removed, and comes back", 3339224060005, depAnswerForgotten},
		{"a notice and an answer to a heartbeat wait for the same write", 1472375346975, depNoticeSwapped},
		{"a demoted pre-candidate has the vote of the only voter that is left", 3724103602159, depRemovedYields},
	} {
		sum := total{counts: tally{}}
		if err := sum.playSchedule(c.seed, nil); err != nil {
			t.Errorf("%s: %v", c.name, err)
		} else if sum.counts[c.want] == 0 {
			t.Errorf("%s: the schedule no longer has its departure, so find another seed", c.name)
		}
	}
}

// The same seed gives the same schedule, step by step, with every message.
func TestReplay(t *testing.T) {
	for _, seed := range []uint64{3, 17, 450, 885} {
		var first, second strings.Builder
		for _, out := range []*strings.Builder{&first, &second} {
			sum := total{counts: tally{}}
			if err := sum.playSchedule(seed, out); err != nil {
				t.Fatal(err)
			}
		}
		if first.String() != second.String() {
			t.Errorf("seed %d: two runs differ", seed)
		}
	}
}

// Every departure must give its reason.
func TestTableIsComplete(t *testing.T) {
	seen := map[string]bool{}
	for d, r := range departures {
		if r.id == "" || r.what == "" || r.why == "" || seen[r.id] {
			t.Errorf("departure %d: row %+v", d, r)
		}
		seen[r.id] = true
	}
}
