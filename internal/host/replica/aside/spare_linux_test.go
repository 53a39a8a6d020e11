package aside

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/testutil/testenv"
)

// withSpareDisk returns a data directory with files, whose aside/ is on another volume.
func withSpareDisk(t *testing.T) string {
	spare, err := os.MkdirTemp("/dev/shm", "flotilla-test")
	testenv.Require(t, err == nil, "a second volume: %v", err)
	t.Cleanup(func() { os.RemoveAll(spare) })
	t.Setenv("TMPDIR", "/tmp") // TestMain may have chosen the volume of spare
	dir := newDataDir(t)
	fill(t, dir, "data")
	err = os.Link(filepath.Join(dir, "catalog.db"), filepath.Join(spare, "probe"))
	testenv.Require(t, errors.Is(err, syscall.EXDEV), "a second volume: %v", err)
	must(t, os.Symlink(spare, filepath.Join(dir, Dir)))
	return dir
}

func TestMoveToASpareDiskSurvivesACrashAtAnyStep(t *testing.T) {
	for n, crashed := 1, true; crashed; n++ {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			crashed = false // a step that is skipped or fails is the last
			dir := withSpareDisk(t)
			crashed = crashes(n, func() { move(t, dir) })
			if crashed && len(resume(t, dir)) == 0 {
				wantFiles(t, dir, "data")
				move(t, dir)
			}
			folders, err := List(dir)
			if err != nil || len(folders) != 1 {
				t.Fatalf("the folders are %v, %v", folders, err)
			}
			wantFiles(t, folders[0].Path, "data")
			wantFiles(t, dir, "")

			must(t, Discard(dir, folders[0].Number))
			if left := placesOnVolumes(dir); len(left) > 0 {
				t.Errorf("the node's disk still has %v", left)
			}
		})
	}
}

func TestFullSpareDiskIsRefusedBeforeTheFirstFileMoves(t *testing.T) {
	dir := withSpareDisk(t)
	freeSpace = func(string) (int64, error) { return 0, nil }
	defer func() { freeSpace = fileutil.FreeSpace }()
	if _, err := Move(dir, Superseded, parts...); !fileutil.IsDiskFull(err) {
		t.Errorf("Move returns %v", err)
	}
	resume(t, dir)
	wantNumbers(t, dir)
	wantFiles(t, dir, "data")
}

func TestLinkWorksBesideASpareDisk(t *testing.T) {
	dir := withSpareDisk(t)
	f, err := Link(dir, Stray, []File{{Path: "keyspaces/5.tree"}}, nil)
	must(t, err)
	must(t, os.Remove(filepath.Join(dir, "keyspaces/5.tree")))
	if got, err := os.ReadFile(filepath.Join(f.Path, "keyspaces/5.tree")); string(got) != "data" {
		t.Errorf("the folder has %q, %v", got, err)
	}
}
