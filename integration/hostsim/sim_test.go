//go:build integration

package hostsim

import (
	"errors"
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"flotilla/integration/hostsim/replay"
	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // as in cmd/sim
	m.Run()
}

const maxSmokeSeeds = 30

// neverHappened names the rare events that sum lacks.
func neverHappened(sum *Stats) (missing []string) {
	for what, times := range map[string]int{
		"snapshot made":               sum.SnapshotsMade,
		"snapshot requested":          sum.SnapshotsRequested,
		"snapshot sent":               sum.SnapshotsSent,
		"transfer resumed":            sum.Resumed,
		"snapshot received":           sum.Received,
		"snapshot restored":           sum.Restored,
		"snapshot installed":          sum.Installed,
		"install finished at a start": sum.Finished,
		"snapshot corrupt":            sum.CorruptOnDisk,
		"chunk damaged":               sum.Flipped,
		"damage found":                sum.Corrupt,
		"power cut":                   sum.PowerCuts,
		"bulk placement":              sum.BulkPlaced,
		"import begun":                sum.Begun,
		"import made":                 sum.Imported,
		"import cancelled":            sum.Cancelled,
		"import given up":             sum.ImportsFailed,
		"move for load":               sum.MovedForLoad,
		"dead node replaced":          sum.DeadReplaced,
		"answer from the own log":     sum.ResolvedByLog,
		"proposal in a later term":    sum.ResolvedByTerm,
		"proposal after a withdrawal": sum.ResolvedByWithdrawal,
		"answer from a member":        sum.RemoteResolved,
		"second try of an outsider":   sum.RemoteSentAgain,
		"lost answer not resolved":    sum.Unresolved,
		"early answer":                sum.EarlyAnswers,
		"read right behind a write":   sum.Chased,
		"late request":                sum.LateRequests,
	} {
		if times == 0 {
			missing = append(missing, what)
		}
	}
	return missing
}

const replayedSeeds = 1

// The same seed gives the same run, event by event, in this process and in another one.
func TestReplay(t *testing.T) {
	replay.Twice(t, replayedSeeds, func(seed uint64) uint64 {
		p := Draw(seed + 1)  // the first seed is a long one
		if testenv.Quick() { // the gate also replays a whole seed, with cmd/sim
			p.Length /= 4
		}
		return Run(p, nil).Hash
	})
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

// Printing the trace does not change a run.
func TestLinesChangeNothing(t *testing.T) {
	p, lines := Draw(3), 0
	p.Length /= 10
	silent := Run(p, nil)
	loud := Run(p, func(time.Duration, string) { lines++ })
	if silent.Hash != loud.Hash || silent.Stats != loud.Stats || lines < 1000 {
		t.Errorf("hash %016x in silence, %016x with %d lines", silent.Hash, loud.Hash, lines)
	}
}
