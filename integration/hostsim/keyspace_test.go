//go:build integration

package hostsim

import (
	"testing"
	"time"

	"flotilla/integration/hostsim/replay"
)

// keyspacePlan is the plan of a seed, shorter, with a busy keyspace and many crashes.
func keyspacePlan(seed uint64) Plan {
	p := Draw(seed)
	p.Keyspace, p.Durable, p.FaultFree = true, true, false
	p.Nodes, p.Replicas = min(p.Nodes, 4), 3
	p.Groups, p.Rounds, p.Length = 1, 1, time.Minute
	p.Clients = 3
	p.BusyMean = 6 * time.Second
	p.QuietMean = 6 * time.Second
	p.ThinkBusy = 40 * time.Millisecond
	p.CrashInterval = 10 * time.Second
	p.DownMax = 5 * time.Second
	p.TransferInterval = 5 * time.Second
	return p
}

// Revisions, watches and leases stay correct under faults. The test adds seeds until each rare
// event has happened.
func TestKeyspaces(t *testing.T) {
	var sum Stats
	for seed := uint64(1); seed <= 4 ||
		min(
			sum.Unflushed,
			sum.Expired,
			sum.OutlivedExpiry,
			sum.Extended,
			sum.Delivered,
			sum.WatchesCompacted,
		) == 0; seed++ {
		if seed > maxSmokeSeeds {
			t.Fatalf("too little happened: %s", sum)
		}
		r := Run(keyspacePlan(seed), nil)
		if r.Err != nil {
			t.Fatalf("seed %d: %v", seed, r.Err)
		}
		sum = sum.Plus(r.Stats)
		if testing.Short() {
			break
		}
	}
	t.Log(sum)
}

func TestKeyspaceReplay(t *testing.T) {
	replay.Twice(t, replayedSeeds, func(seed uint64) uint64 { return Run(keyspacePlan(seed+1), nil).Hash })
}
