package keyspaces

import (
	"context"
	"testing"
	"time"

	"flotilla"
)

func TestGrowthStopsAtTheShortestVoter(t *testing.T) {
	r := room{node: &Node{life: context.Background()}, shares: map[flotilla.NodeID]int64{1: 1 << 30, 2: -1}, at: time.Now().Add(time.Hour)}
	if r.admit(t.Context(), []flotilla.NodeID{1, 2, 3}, 1) {
		t.Error("growth is admitted although node 2 is short of room")
	}
	if !r.admit(t.Context(), []flotilla.NodeID{1, 3}, 1<<20) {
		t.Error("growth is refused for a node without a replica, or for one that has not answered")
	}
}

func TestRoomIsKeptForSnapshots(t *testing.T) {
	const size = 100 << 20
	if left := roomLeft(400<<20, size, size, flotilla.DiskUsage{Keyspaces: size}); left > 0 {
		t.Errorf("%d bytes of room, although two snapshots and a rewrite would not fit", left)
	}
	if left := roomLeft(400<<20, size, size, flotilla.DiskUsage{Keyspaces: size, Snapshots: 2 * size}); left <= 0 {
		t.Errorf("%d bytes of room, although the snapshots are written", left)
	}
}
