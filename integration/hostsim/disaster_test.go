//go:build integration

package hostsim

import (
	"flag"
	"testing"
)

var disasters = flag.Uint64("disasters", 4, "how many seeds TestDisaster and TestDataDisaster run at least")

// Group 0 is recovered amid other faults, while the lost majority runs on with a history of
// its own.
func TestDisaster(t *testing.T) {
	forked := 0
	for seed := uint64(1); seed <= *disasters || forked == 0; seed++ {
		if seed > *disasters+20 {
			t.Fatal("the lost nodes have never created a group")
		}
		r := Run(DrawDisaster(seed), nil)
		if r.Err != nil {
			t.Fatalf("seed %d: %v", seed, r.Err)
		}
		forked += r.Stats.Forked
	}
}

// If the survivors accept frames of the lost nodes again, the two histories mix.
func TestDisasterWithoutShuttingOutIsFound(t *testing.T) {
	isFound(t, DrawDisaster, noShutOut, []string{"epochs", "machines", "snapshots", "recovery", "liveness"})
}
