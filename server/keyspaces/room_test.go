package keyspaces

import (
	"context"
	"os"
	"path/filepath"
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
	disk := volume{free: 400 << 20, files: true, snapshots: true}
	if left := disk.roomLeft(size, size, flotilla.DiskUsage{Keyspaces: size}); left > 0 {
		t.Errorf("%d bytes of room, although two snapshots and a rewrite would not fit", left)
	}
	if left := disk.roomLeft(size, size, flotilla.DiskUsage{Keyspaces: size, Snapshots: 2 * size}); left <= 0 {
		t.Errorf("%d bytes of room, although the snapshots are written", left)
	}
}

// A small disk for the log alone owes nothing to large keyspaces that lie elsewhere.
func TestRoomIsJudgedForEachVolume(t *testing.T) {
	if left := (volume{free: 1 << 30}).roomLeft(8<<30, 8<<30, flotilla.DiskUsage{}); left <= 0 {
		t.Errorf("the log's volume has %d bytes of room", left)
	}
	dir := t.TempDir()
	if all, err := volumesOf(dir); err != nil || len(all) != 1 || !all[0].files || !all[0].snapshots {
		t.Errorf("a plain directory has the volumes %+v: %v", all, err)
	}
	if err := os.Symlink("/dev", filepath.Join(dir, flotilla.KeyspaceDir)); err != nil { // another file system, which is only looked at
		t.Fatal(err)
	}
	if all, err := volumesOf(dir); err != nil || len(all) != 2 || all[0].files || !all[0].snapshots || !all[1].files {
		t.Errorf("with the keyspaces elsewhere, the volumes are %+v: %v", all, err)
	}
}
