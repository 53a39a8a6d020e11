package keyspaces

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/mvcc"
)

// valueFootprints returns n keyspaces whose size lies in their values.
func valueFootprints(n int, size int64) []mvcc.Footprint {
	return slices.Repeat([]mvcc.Footprint{{Size: size, File: size}}, n)
}

func TestSpaceIsKeptForTheFileAndNotForTheQuota(t *testing.T) {
	const gib = 1 << 30
	keys := mvcc.Footprint{Size: gib, File: 4 * gib, Index: 3 * gib, Delete: 4 * gib}
	reserved := -(volume{holdsFiles: true}).headroomLeft(
		append(valueFootprints(1, 2*gib), keys),
		flotilla.DiskUsage{Keyspaces: 6 * gib},
	)
	if reserved < 8*gib {
		t.Errorf("%d MiB are kept free", reserved>>20)
	}
}

func TestIncomingSnapshotsShareTheFreeSpace(t *testing.T) {
	var a incomingSnapshots
	admit := func(g flotilla.GroupID) error {
		return a.admit(
			"",
			[]volume{{free: 3 << 30, holdsFiles: true, holdsSnapshots: true}},
			g,
			diskReservation{Footprint: valueFootprints(1, 1<<30)[0]},
		)
	}
	first, again, second := admit(1), admit(1), admit(2)
	if first != nil || again != nil || !fileutil.IsDiskFull(second) || !a.refusedRecently() {
		t.Errorf("the first: %v; once more: %v; the second: %v", first, again, second)
	}

	a.releaseBuilt(func(g flotilla.GroupID, _ diskReservation) bool { return g == 1 })
	if err := admit(2); err != nil {
		t.Errorf("after the first: %v", err)
	}
}

func TestGrowthNeedsAMajorityWithSpace(t *testing.T) {
	// nodes 5 and 6 have not answered
	reports := map[flotilla.NodeID]diskReport{
		1: {headroom: 1 << 30},
		2: {headroom: 1 << 30},
		3: {headroom: -1},
		4: {headroom: -1},
	}
	for voters, want := range map[[3]flotilla.NodeID]bool{
		{1, 2, 3}: true,
		{1, 3, 4}: false,
		{1, 3, 5}: false,
		{1, 2, 5}: true,
		{1, 5, 6}: true,
	} {
		r := diskSpace{
			node:       &Node{ctx: context.Background()},
			reports:    reports,
			nodeCount:  6,
			surveyedAt: time.Now().Add(time.Hour),
		}
		if got := r.admit(t.Context(), 1, voters[:], 1<<20); got != want {
			t.Errorf("voters %v: admitted %v, want %v", voters, got, want)
		}
	}
}

func TestSpaceIsKeptForOneCopyOfTheLargestKeyspace(t *testing.T) {
	const gib = 1 << 30
	for name, c := range map[string]struct {
		free     int64
		used     flotilla.DiskUsage
		headroom bool
	}{
		"no space for the copy":  {2 * gib, flotilla.DiskUsage{Keyspaces: 20 * gib, Snapshots: 20 * gib}, false},
		"one snapshot of each":   {2*gib + 150<<20, flotilla.DiskUsage{Keyspaces: 20 * gib, Snapshots: 20 * gib}, true},
		"the copy is under way":  {3*gib/2 + 150<<20, flotilla.DiskUsage{Keyspaces: 20 * gib, Snapshots: 20 * gib, Unfinished: gib / 2}, true},
		"a file is not complete": {2*gib + 150<<20, flotilla.DiskUsage{Keyspaces: 19 * gib, Snapshots: 20 * gib}, false},
	} {
		left := (volume{free: c.free, holdsFiles: true, holdsSnapshots: true}).
			headroomLeft(valueFootprints(20, gib), c.used)
		if left > 0 != c.headroom {
			t.Errorf("%s: %d bytes of headroom", name, left)
		}
	}
}

// A voter that has fallen behind the log gets its snapshot even if all growth that was admitted has
// arrived.
func TestAVoterThatRefusesGrowthCanStillReceiveASnapshot(t *testing.T) {
	for _, size := range []int64{0, 1 << 20, 50 << 20, 100 << 20, 8 << 30} {
		for _, v := range []volume{
			{holdsFiles: true, holdsSnapshots: true},
			{holdsFiles: true},
			{holdsSnapshots: true},
		} {
			reserved := -v.headroomLeft(valueFootprints(1, size), flotilla.DiskUsage{Keyspaces: size})
			if need := v.needForReplica(valueFootprints(1, size)[0]); reserved < need+logMargin {
				t.Errorf("%+v keeps %d MiB free, but a replica of %d MiB needs %d MiB",
					v, reserved>>20, size>>20, need>>20)
			}
		}
	}
}

func TestAReplicaNeedsSpaceForSnapshotAndFile(t *testing.T) {
	n := &Node{tempFiles: newTempFiles(t.TempDir()), freeSpace: fileutil.FreeSpace}
	defer n.tempFiles.close()
	free, err := fileutil.FreeSpace(n.tempFiles.dir)
	must(t, err)
	volumes, err := volumesOf(n.tempFiles.dir, n.freeSpace)
	must(t, err)
	admit := func(size int64) error {
		needs := diskReservation{Size: size, File: size}
		return new(incomingSnapshots).admit(n.tempFiles.dir, volumes, newKeyspace, needs)
	}
	if err := admit(free / 4 * 3); !fileutil.IsDiskFull(err) {
		t.Errorf("a snapshot that fits only once: %v", err)
	}
	if err := admit(1 << 10); err != nil {
		t.Errorf("a small one: %v", err)
	}
}

// A small disk for the log alone needs no space for large keyspaces on other volumes.
func TestSpaceIsCheckedForEachVolume(t *testing.T) {
	left := (volume{free: 1 << 30}).headroomLeft(valueFootprints(1, 8<<30), flotilla.DiskUsage{})
	if left <= 0 {
		t.Errorf("the log's volume has %d bytes of headroom", left)
	}
	dir := t.TempDir()
	all, err := volumesOf(dir, fileutil.FreeSpace)
	if err != nil || len(all) != 1 || !all[0].holdsFiles || !all[0].holdsSnapshots {
		t.Errorf("a plain directory has the volumes %+v: %v", all, err)
	}
	// another file system, which is only measured
	must(t, os.Symlink("/dev", filepath.Join(dir, flotilla.KeyspaceDir)))
	if all, err := volumesOf(dir, fileutil.FreeSpace); err != nil || len(all) != 2 || all[0].holdsFiles ||
		!all[0].holdsSnapshots || !all[1].holdsFiles {
		t.Errorf("with the keyspaces elsewhere, the volumes are %+v: %v", all, err)
	}
}

func TestConcurrentDeletesShareTheFreeSpace(t *testing.T) {
	var d deleteReservations
	first := d.reserve(2<<30, 3<<30)
	second := d.reserve(2<<30, 3<<30)
	small := d.reserve(1<<10, 0)
	if !first || second || !small {
		t.Errorf("admitted: the first %v, the second %v, a small one %v", first, second, small)
	}
}
