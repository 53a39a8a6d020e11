package multiraft

import (
	"testing"
	"testing/synctest"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// referringSnaps is a referenceStore that is never given a reference.
type referringSnaps struct{ *memSnaps }

func (referringSnaps) Refer(wire.GroupID, wire.Snapshot, snapshotstream.Source) {}

func (referringSnaps) Referred(wire.GroupID) (wire.Snapshot, snapshotstream.Source) {
	return wire.Snapshot{}, nil
}

func TestWouldRefer(t *testing.T) {
	for name, tc := range map[string]struct {
		voters        int
		group         wire.GroupID
		size          int64
		allowed, want bool
	}{
		"a large state":    {3, 1, 1001, true, true},
		"a small state":    {3, 1, 1000, true, false},
		"one voter":        {1, 1, 1001, true, false},
		"not allowed":      {3, 1, 1001, false, false},
		"an unknown group": {3, 2, 1001, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, tc.voters, 1)
				c.mayRefer = true
				c.config = func(cfg *Config) {
					cfg.Snapshots, cfg.SnapshotBytes = referringSnaps{newMemSnaps()}, 4000
					cfg.MayRefer = func(wire.GroupID) bool { return tc.allowed }
				}
				c.start(1)
				if got := c.nodes[1].engine.WouldRefer(tc.group, tc.size); got != tc.want {
					t.Errorf("got %v", got)
				}
			})
		})
	}
}
