//go:build integration && !race

package hostsim

import (
	"testing"
)

// TestSmoke runs the first seeds; cmd/sim runs more. Any change of the code reshuffles the runs, so
// it adds seeds until each rare event has happened.
func TestSmoke(t *testing.T) {
	first, seeds := uint64(1), uint64(10)
	if testing.Short() {
		first, seeds = 2, 3 // the first is a long one
	}

	var sum Stats
	for seed := first; seed <= maxSmokeSeeds; seed++ {
		// Joins are rare, so any change to the product can leave the first seeds without them.
		membersChanged := sum.Joined+sum.Replaced >= int(seeds) && sum.Reports >= 50*int(seeds)
		if seed >= first+seeds && membersChanged && (testing.Short() || len(neverHappened(&sum)) == 0) {
			break
		}
		r := Simulate(seed)
		if r.Err != nil {
			t.Fatalf("seed %d: %v\nreplay: go run ./integration/hostsim/cmd/sim -seed %d -v", seed, r.Err, seed)
		}
		sum = sum.Plus(r.Stats)
	}

	t.Log(sum)
	if missing := neverHappened(&sum); len(missing) > 0 && !testing.Short() {
		t.Errorf("not once in %d seeds: %q", maxSmokeSeeds, missing)
	}

	// A smoke test without load proves nothing, so check that there was some.
	n := int(seeds)
	// the share varies too much for three seeds
	if sum.Sleeps < 50*n || sum.Asleep < sum.Sampled/5 && !testing.Short() {
		t.Errorf("too little sleep in %d seeds: %s", seeds, sum)
	}
	if sum.Elections < 10*n || sum.Applied < 500*n || sum.Crashes < n || sum.ReadsOK < 200*n ||
		sum.Refused < 10*n || sum.Forwards < 100*n || sum.Unknown < 10*n ||
		sum.Made < 10*n || sum.Ended < 5*n || sum.Reports < 50*n || sum.Joined+sum.Replaced < n ||
		sum.Left < 1 || sum.Created < 1 && !testing.Short() {
		t.Errorf("too little happened in %d seeds: %s", seeds, sum)
	}
}

// TestSabotageIsFound breaks one thing at a time, in the simulation or in the product around the
// engine. The checkers that are responsible for it must notice.
func TestSabotageIsFound(t *testing.T) {
	for _, c := range []struct {
		name     string
		sabotage sabotage
		by       []string
	}{
		{"a disk that forgets", forgetfulDisk, []string{"durability", "machines", "elections", "disk"}},
		{"a fence that admits stale frames", blindFence, []string{"fence"}},
		{"an acknowledgement before it is durable", earlyAck, []string{"durability"}},
		{"sessions that do not detect repetitions", noSessions, []string{"sessions"}},
		{"stale reads served as linearizable", staleReads, []string{"registers"}},
		{"a lost data directory that is accepted", blindGeneration, []string{"identities"}},
		{"a disk that is replaced silently", silentLoss, []string{"recreations"}},
		{"a machine that only pretends to restore a state", idleRestore, []string{"machines", "imports"}},
	} {
		t.Run(c.name, func(t *testing.T) { isFound(t, Draw, c.sabotage, c.by) })
	}

	t.Run("an import announced before it is made", func(t *testing.T) {
		isFound(t, importPlan, earlyImport, []string{"imports"})
	})
	t.Run("an import that is cut off and left", func(t *testing.T) {
		isFound(t, importPlan, abandonedImport, []string{"liveness"})
	})
}
