//go:build integration

package placement_test

import (
	"fmt"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
)

const (
	topologies = 10_000
	// timeout bounds the rounds that a cluster in which nothing fails any more needs to converge.
	timeout = 120
)

// In random clusters, nodes join, drain, leave, die, return with new disks, lose replicas to
// corruption and are removed by force, while groups come and go. Every step must be safe. Once the
// faults stop, the cluster must converge on the right placement and stay there.
func TestRandomTopologies(t *testing.T) {
	n := topologies
	if testenv.Quick() {
		n /= 10
	}

	const parts = 4
	for part := range parts {
		t.Run(fmt.Sprint(part), func(t *testing.T) {
			t.Parallel()
			counts := map[string]int{}
			for seed := part; seed < n; seed += parts {
				if err := simulate(uint64(seed), counts, func(string, ...any) {}); err != nil {
					_ = simulate(uint64(seed), counts, t.Logf)
					t.Fatalf("seed %d: %v", seed, err)
				}
			}

			for _, what := range []string{
				"reported", "changed, kind 1", "changed, kind 3", "changed, kind 4", "removed as lost",
				"promoted", "handed over", "ended",
				"wiped", "damaged", "broken: done", "removed by force", "left", "planned too late",
			} {
				if counts[what] < n/parts/20 {
					t.Errorf("%s only %d times in %d worlds: they do not live as they should",
						what, counts[what], n/parts)
				}
			}
		})
	}
}

// simulate runs one simulation, and returns the first violation.
func simulate(seed uint64, counts map[string]int, trace func(string, ...any)) error {
	w := newRandomSim(seed, counts, trace)
	for range w.r.IntN(40) {
		if w.err != nil {
			return w.err
		}
		if w.chance(50) {
			w.event()
		}
		w.round()
	}

	trace("calm")
	w.faultFree = true
	for _, n := range w.now().Topology.Nodes {
		w.up[n.ID] = n.State != catalog.NodeRemoved && w.generation[n.ID] != 0
	}

	rounds := 0
	for w.active = true; w.active && w.err == nil; rounds++ {
		if rounds > timeout {
			return fmt.Errorf("no convergence after %d rounds", rounds)
		}
		w.round()
	}
	w.checkConverged()
	return w.err
}
