package main

import (
	"testing"
	"time"
)

func TestDelaysCountFromTheOldestMissingWrite(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	for name, c := range map[string]struct {
		majority, waiting time.Time
		events, shipped   int64
		want              [3]time.Duration // gap, lag and age in seconds
	}{
		"all is there":         {majority: at(0), events: 2, shipped: 3},
		"nothing is shipped":   {majority: at(0), events: 2, want: [3]time.Duration{0, 20, 20}},
		"one write is missing": {majority: at(0), events: 2, shipped: 2, want: [3]time.Duration{0, 10, 10}},
		"the watch is silent":  {majority: at(0), events: 1, shipped: 3, want: [3]time.Duration{10, 0, 0}},
		"requests fail":        {majority: at(0), waiting: at(24), events: 2, shipped: 3, want: [3]time.Duration{6, 0, 0}},
		"the majority is back": {majority: at(27), want: [3]time.Duration{3, 3, 20}},
		"there is no majority": {},
	} {
		x := tenant{
			majority: c.majority,
			waiting:  c.waiting,
			watched:  int64(c.events) + 1,
			writes:   []write{{"a", 2, at(10)}, {"b", 3, at(20)}},
		}
		gap, lag, age := x.delays(at(30), c.shipped)
		if got := [3]time.Duration{gap / time.Second, lag / time.Second, age / time.Second}; got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}

func TestEachBoundDecidesTheResult(t *testing.T) {
	o := options{lag: time.Second, gap: time.Second}
	above := longest{Duration: 2 * time.Second}
	for name, c := range map[string]struct {
		phase
		passes bool
	}{
		"a failure in a restart":    {phase{requests: 9, failed: 1, age: above}, true},
		"a failure in the recovery": {phase{requests: 9, failed: 1, failurePolicy: noneMayFail}, false},
		"no request":                {phase{}, false},
		"a late backup":             {phase{requests: 9, lag: above}, false},
		"a gap":                     {phase{requests: 9, gap: above}, false},
		"an unready node":           {phase{requests: 9, unready: above}, false},
	} {
		f := stats{phases: []*phase{&c.phase}}
		if err := f.result(o); (err == nil) != c.passes {
			t.Errorf("%s: %v", name, err)
		}
	}
}
