//go:build integration

package hostsim

import (
	"testing"
	"time"
)

// No peer accepts a node whose disk has gone back in time, and that node rejoins.
func TestRevertedDisks(t *testing.T) {
	reverted := 0
	for seed := uint64(1); reverted < 8; seed++ {
		if seed > 20 {
			t.Fatalf("only %d disks went back in time in 20 seeds", reverted)
		}
		p := Draw(seed)
		p.FaultFree = false
		p.Nodes = 3
		p.Replicas = 3
		p.Rounds = 1
		p.Length = 90 * time.Second
		p.Clients = 1
		p.ChangeInterval, p.Imports = 0, Imports{}
		p.Membership = Membership{Managed: true, LossInterval: 2 * time.Second, Reverts: 1000}
		r := Run(p, nil)
		if r.Err != nil {
			t.Fatalf("seed %d: %v", seed, r.Err)
		}
		reverted += r.Stats.Reverted
	}
}
