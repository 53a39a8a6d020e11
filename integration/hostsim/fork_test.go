//go:build integration

package hostsim

import "testing"

// A keyspace and a group of kv are recovered in place amid crashes, while their lost majority
// serves clients up to the last moment. The test adds seeds until a recovery has given up commands,
// and one was interrupted after its bump.
func TestDataDisaster(t *testing.T) {
	var sum Stats
	for seed := uint64(1); seed <= *disasters || min(sum.GivenUp, sum.Rebumped) == 0; seed++ {
		if seed > *disasters+maxSmokeSeeds {
			t.Fatalf("%d commands were given up, and %d bumps repeated", sum.GivenUp, sum.Rebumped)
		}
		r := Run(DrawDataDisaster(seed), nil)
		if r.Err != nil || r.Stats.Rescued == 0 {
			t.Fatalf("seed %d has recovered %d groups: %v", seed, r.Stats.Rescued, r.Err)
		}
		sum = sum.Plus(r.Stats)
	}
	t.Logf("%d groups were recovered, %d commands given up and %d bumps repeated, amid %d crashes",
		sum.Rescued, sum.GivenUp, sum.Rebumped, sum.Crashes)
}
