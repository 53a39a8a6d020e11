//go:build integration && !race

package hostsim

import (
	"testing"
	"time"
)

// importPlan is the plan of a seed, shorter, with many imports and little else.
func importPlan(seed uint64) Plan {
	p := Draw(seed)
	if p.FaultFree || p.Nodes > 5 {
		p.FaultFree, p.Nodes, p.Replicas = false, 5, 3
	}

	p.Managed, p.Spare, p.GroupInterval = true, 2, 2*time.Second
	if p.SnapshotBytes == 0 {
		p.SnapshotBytes, p.TailBytes, p.Sends = 4096, 1024, 2
	}

	p.Rounds, p.Length = 1, time.Minute
	p.Clients, p.BusyMean, p.QuietMean = 1, 3*time.Second, 10*time.Second
	p.Imported, p.ImportInterval = 20, 2*time.Second
	p.StepMax = min(p.StepMax+200*time.Millisecond, time.Second)
	p.TimeoutMax = 5 * time.Second
	p.Damaged = 100
	p.Leave = 50
	if p.CrashInterval == 0 {
		p.CrashInterval = 15 * time.Second
	}
	p.CrashInterval = min(p.CrashInterval, 30*time.Second)
	p.DownMax = min(p.DownMax, 5*time.Second)
	return p
}

// A group that is imported from an export exists completely or not at all, whatever happens at
// any step.
func TestImportsAreAtomic(t *testing.T) {
	seeds := uint64(8)
	if testing.Short() {
		seeds = 2
	}

	var sum Stats
	for seed := uint64(1); seed <= seeds; seed++ {
		r := Run(importPlan(seed), nil)
		if r.Err != nil {
			t.Fatalf("seed %d: %v", seed, r.Err)
		}
		sum = sum.Plus(r.Stats)
	}

	t.Log(sum)
	for what, times := range map[string]int{
		"damaged":   sum.Damaged,
		"begun":     sum.Begun,
		"made":      sum.Imported,
		"cancelled": sum.Cancelled,
		"given up":  sum.ImportsFailed,
		"cut off":   sum.ImportsInterrupted,
	} {
		if times < int(seeds)/4 {
			t.Errorf("%d imports %s in %d seeds", times, what, seeds)
		}
	}
}
