package main

import (
	"strings"
	"testing"
)

func TestBesideTableHasMediansOfEachSystem(t *testing.T) {
	of := func(load, system string, samples ...sample) row {
		return newRow(subject{Scenario: besideName, Load: load, System: system}, samples)
	}
	round := func(rate, ms float64) sample {
		return sample{rateName: rate, medianName: ms / 2, p99Name: ms, slowestName: ms}
	}
	got := besideTable([]row{
		of("busy-alone", "flotilla", sample{rateName: 16_000}),
		of("busy-beside", "flotilla", round(5000, 20), round(4000, 90), round(9000, 30)),
		of("busy-beside", olderName, sample{failedName: 1}),
	}, "")
	for _, want := range []string{
		"| flotilla | 16,000 |  |  |  |", "| flotilla | 5,000 | 15 | 30 | 90 |", "| older | FAILED |",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing in %s", want, got)
		}
	}
}
