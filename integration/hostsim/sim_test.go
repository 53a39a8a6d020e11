package hostsim

import (
	"errors"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"flotilla/integration/hostsim/replay"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // as in cmd/sim
	m.Run()
}

const maxSmokeSeeds = 30

// neverHappened names the rare events that sum lacks.
func neverHappened(sum *Stats) (missing []string) {
	for what, times := range map[string]int{
		"snapshot made": sum.SnapshotsMade, "snapshot requested": sum.Asked, "snapshot sent": sum.SnapshotsSent,
		"transfer resumed": sum.Resumed, "snapshot received": sum.Received, "snapshot restored": sum.Restored,
		"snapshot installed": sum.Installed, "install finished at a start": sum.Finished, "snapshot rotten": sum.Rotten,
		"chunk damaged": sum.Flipped, "damage found": sum.Corrupt, "power cut": sum.Powerless, "bulk placement": sum.BulkPlaced,
		"import begun": sum.Begun, "import made": sum.Imported, "import cancelled": sum.TakenBack, "import given up": sum.GivenUp,
		"move for load": sum.Relieved, "dead node replaced": sum.Funerals,
	} {
		if times == 0 {
			missing = append(missing, what)
		}
	}
	return missing
}

// TestSmoke runs the first seeds; cmd/sim runs more. Any change of the code reshuffles the runs, so it adds seeds until each rare
// event has happened.
func TestSmoke(t *testing.T) {
	first, seeds := uint64(1), uint64(10)
	if testing.Short() {
		first, seeds = 2, 3 // the first is a long one
	}
	var sum Stats
	for seed := first; seed <= maxSmokeSeeds; seed++ {
		if seed >= first+seeds && (testing.Short() || len(neverHappened(&sum)) == 0) {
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
	// A smoke without fire proves nothing: the load must have been real.
	n := int(seeds)
	if sum.Sleeps < 50*n || sum.Asleep < sum.Sampled/5 && !testing.Short() { // the share varies too much for three seeds
		t.Errorf("too little sleep in %d seeds: %s", seeds, sum)
	}
	if sum.Elections < 10*n || sum.Applied < 500*n || sum.Crashes < n || sum.ReadsOK < 200*n || sum.Refused < 10*n || sum.Forwards < 100*n || sum.Unknown < 10*n ||
		sum.Made < 10*n || sum.Ended < 5*n || sum.Reports < 50*n || sum.Joined+sum.Replaced < n || sum.Left < 1 || sum.Created < 1 && !testing.Short() {
		t.Errorf("too little happened in %d seeds: %s", seeds, sum)
	}
}

const replayedSeeds = 1

// TestReplay: the same seed gives the same run, event by event, in this process and in another one.
func TestReplay(t *testing.T) {
	if testing.Short() {
		t.Skip("one goroutine: nothing for the race pass, which is what -short is for") // go test ./... runs it
	}
	replay.Twice(t, replayedSeeds, func(seed uint64) uint64 { return Simulate(seed + 1).Hash }) // the first seed is a long one
}

// TestSabotageIsFound breaks one thing at a time, in the simulated world or in the product around the engine. The checkers that
// are responsible for it must notice.
func TestSabotageIsFound(t *testing.T) {
	if testing.Short() {
		t.Skip("one goroutine: nothing for the race pass, which is what -short is for") // go test ./... runs it
	}
	for _, c := range []struct {
		name     string
		sabotage sabotage
		by       []string
	}{
		{"a disk that forgets", forgetfulDisk, []string{"durability", "machines", "elections", "disk"}},
		{"a fence that admits stale frames", blindFence, []string{"fence"}},
		{"an acknowledgement before it is durable", earlyAck, []string{"durability"}},
		{"sessions that do not tell repetitions", noSessions, []string{"sessions"}},
		{"stale reads served as linearizable", staleReads, []string{"registers"}},
		{"a lost data directory that is heard", blindGeneration, []string{"identities"}},
		{"a disk that is replaced and nobody is told", silentLoss, []string{"rebirths"}},
		{"a machine that says it has taken a state over", idleRestore, []string{"machines", "imports"}},
	} {
		t.Run(c.name, func(t *testing.T) { isFound(t, Draw, c.sabotage, c.by) })
	}
	t.Run("an import announced before it is made", func(t *testing.T) { isFound(t, importPlan, hastyImport, []string{"imports"}) })
	t.Run("an import that is cut off and left", func(t *testing.T) { isFound(t, importPlan, abandonedImport, []string{"liveness"}) })
}

// isFound looks for a sabotage in 20 seeds.
func isFound(t *testing.T, plan func(seed uint64) Plan, what sabotage, by []string) {
	for seed := uint64(1); seed <= 20; seed++ {
		p := plan(seed)
		p.sabotage = what
		var v *Violation
		if !errors.As(Run(p, nil).Err, &v) {
			continue
		}
		if !slices.Contains(by, v.Checker) {
			t.Errorf("seed %d: found by %v", seed, v)
		}
		return
	}
	t.Error("20 seeds have not noticed")
}

// TestLinesChangeNothing: printing the trace does not change a run.
func TestLinesChangeNothing(t *testing.T) {
	p, lines := Draw(3), 0
	p.Length /= 10
	silent := Run(p, nil)
	loud := Run(p, func(time.Duration, string) { lines++ })
	if silent.Hash != loud.Hash || silent.Stats != loud.Stats || lines < 1000 {
		t.Errorf("hash %016x in silence, %016x with %d lines", silent.Hash, loud.Hash, lines)
	}
}
