package aside

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla/internal/sys/crashpoint"
)

var (
	parts = []string{"log", "keyspaces", "snap", "catalog.db"}
	files = []string{"log/1.db", "log/2.db", "keyspaces/5.tree", "snap/5/a.snap", "catalog.db"}
)

// layouts are the ways in which an operator may spread a data directory over volumes.
var layouts = map[string][]string{"one volume": nil, "linked volumes": {"log", "snap"}}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newDataDir returns a data directory in which the given parts are relative links.
func newDataDir(t *testing.T, linked ...string) string {
	root := t.TempDir()
	dir := filepath.Join(root, "data")
	must(t, os.Mkdir(dir, 0o700))
	for _, part := range linked {
		must(t, os.MkdirAll(filepath.Join(root, "volume-"+part, "lost+found"), 0o700))
		must(t, os.Symlink("../volume-"+part, filepath.Join(dir, part)))
	}
	return dir
}

func fill(t *testing.T, dir, content string) {
	for _, name := range files {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, []byte(content), 0o600))
	}
}

// wantFiles checks that each of files has that content in dir, or is absent if content is "".
func wantFiles(t *testing.T, dir, content string) {
	t.Helper()
	for _, name := range files {
		if got, _ := os.ReadFile(filepath.Join(dir, name)); string(got) != content {
			t.Errorf("%s has %q, want %q", filepath.Join(dir, name), got, content)
		}
	}
}

func wantNumbers(t *testing.T, dir string, want ...int) []Folder {
	t.Helper()
	folders, err := List(dir)
	must(t, err)
	var got []int
	for _, f := range folders {
		got = append(got, f.Number)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("the folders are %v, want %v", got, want)
	}
	return folders
}

// crashes runs do, and ends it at its n-th crash point. It reports whether there were that many.
func crashes(n int, do func()) (crashed bool) {
	defer func() {
		reached = crashpoint.Here
		if r := recover(); r != nil && !crashed {
			panic(r)
		}
	}()
	reached = func(p crashpoint.Point) {
		n--
		if n == 0 {
			crashed = true
			panic(p)
		}
	}
	do()
	return false
}

func move(t *testing.T, dir string) Folder {
	t.Helper()
	f, err := Move(dir, Superseded, parts...)
	must(t, err)
	return f
}

func resume(t *testing.T, dir string) []Folder {
	t.Helper()
	finished, err := Resume(dir, parts...)
	must(t, err)
	return finished
}

func TestFoldersKeepTheirFilesApart(t *testing.T) {
	for name, linked := range layouts {
		t.Run(name, func(t *testing.T) {
			dir := newDataDir(t, linked...)
			for _, content := range []string{"first", "second"} {
				fill(t, dir, content)
				move(t, dir)
				wantFiles(t, dir, "")
			}
			for _, part := range linked {
				if !isLink(filepath.Join(dir, part)) || !exists(filepath.Join(dir, part, "lost+found")) {
					t.Errorf("%s has not stayed on its volume", part)
				}
			}

			// The links must hold when the volumes are mounted elsewhere.
			elsewhere := filepath.Join(t.TempDir(), "mnt")
			must(t, os.Rename(filepath.Dir(dir), elsewhere))
			folders := wantNumbers(t, filepath.Join(elsewhere, "data"), 1, 2)
			wantFiles(t, folders[0].Path, "first")
			wantFiles(t, folders[1].Path, "second")
			if f := folders[0]; f.Why != Superseded || time.Since(f.At).Abs() > time.Hour {
				t.Errorf("the record is %+v", f.Record)
			}
			if more := sizeOf(folders[1]) - sizeOf(folders[0]); more != int64(len(files)) {
				t.Errorf("the second folder has %d bytes more, want one for each of %d files", more, len(files))
			}
		})
	}
}

func TestCrashAtAnyStepOfAMoveLeavesOneWholeCopy(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(layouts)) {
		for n, crashed := 1, true; crashed; n++ {
			t.Run(fmt.Sprint(name, "/", n), func(t *testing.T) {
				dir := newDataDir(t, layouts[name]...)
				fill(t, dir, "data")
				crashed = crashes(n, func() { move(t, dir) })
				if !crashed {
					return
				}
				wantNumbers(t, dir)
				// A starting node may make this directory before it resumes.
				must(t, os.MkdirAll(filepath.Join(dir, "keyspaces"), 0o700))

				if len(resume(t, dir)) == 0 {
					wantFiles(t, dir, "data")
					wantNumbers(t, dir)
					return
				}
				wantFiles(t, wantNumbers(t, dir, 1)[0].Path, "data")
				wantFiles(t, dir, "")
			})
		}
	}
}

func TestResumeLeavesADirectoryThatWasUsedSince(t *testing.T) {
	for name, linked := range layouts {
		t.Run(name, func(t *testing.T) {
			dir := newDataDir(t, linked...)
			fill(t, dir, "old")
			crashes(2, func() { move(t, dir) })
			fill(t, dir, "new")

			resume(t, dir)
			wantFiles(t, dir, "new")
			got, _ := os.ReadFile(filepath.Join(wantNumbers(t, dir, 1)[0].Path, files[0]))
			if string(got) != "old" {
				t.Errorf("the file that was moved has %q", got)
			}
		})
	}
}

func TestMoveThatFailsRemovesNothing(t *testing.T) {
	dir := newDataDir(t)
	fill(t, dir, "data")
	must(t, os.WriteFile(filepath.Join(dir, Dir), nil, 0o600))
	if _, err := Move(dir, Superseded, parts...); err == nil {
		t.Error("a folder was made below a file")
	}
	wantFiles(t, dir, "data")

	must(t, os.Remove(filepath.Join(dir, Dir)))
	must(t, os.Symlink("unmounted", filepath.Join(dir, "recv")))
	if _, err := Move(dir, Superseded, append(parts, "recv")...); err == nil {
		t.Error("the directory was parted from a volume that is absent")
	}
	wantFiles(t, dir, "data")
}

func TestMoveKeepsALinkToAFile(t *testing.T) {
	dir := newDataDir(t)
	must(t, os.Symlink("../catalog-elsewhere", filepath.Join(dir, "catalog.db")))
	fill(t, dir, "data")
	wantFiles(t, move(t, dir).Path, "data")
	wantFiles(t, dir, "")
}

func TestDiscardedNumberIsNeverUsedAgain(t *testing.T) {
	for name, linked := range layouts {
		t.Run(name, func(t *testing.T) {
			dir := newDataDir(t, linked...)
			fill(t, dir, "first")
			move(t, dir)
			fill(t, dir, "second")
			if !crashes(1, func() { _ = Discard(dir, 1) }) {
				t.Fatal("Discard has no crash point")
			}
			wantNumbers(t, dir)
			resume(t, dir)
			wantNumbers(t, dir)
			wantFiles(t, dir, "second")
			if left := sizeOf(Folder{Path: place{dir, 1, discarded}.path()}); left != 0 {
				t.Errorf("%d bytes are left", left)
			}

			second := move(t, dir)
			if err := Discard(dir, 1); !errors.Is(err, ErrNotFound) {
				t.Errorf("a repeated Discard returns %v", err)
			}
			wantFiles(t, second.Path, "second")
			must(t, Discard(dir, second.Number))
			if left := placesOnVolumes(dir); len(left) > 0 {
				t.Errorf("the volumes still have %v", left)
			}
		})
	}
}

func TestVolumeThatOutlivesItsDataDirectoryIsListed(t *testing.T) {
	dir := newDataDir(t, "log")
	fill(t, dir, "data")
	move(t, dir)
	must(t, os.RemoveAll(filepath.Join(dir, Dir)))

	resume(t, dir)
	f := wantNumbers(t, dir, 1)[0]
	if got, _ := os.ReadFile(filepath.Join(f.Path, files[0])); string(got) != "data" || f.Why != Unknown {
		t.Errorf("the folder has %q, and the record %+v", got, f.Record)
	}
}

func TestLinkKeepsWhatTheNodeRemoves(t *testing.T) {
	var linked []File
	for _, name := range files[:len(files)-1] {
		linked = append(linked, File{Path: name})
	}
	linked[2] = File{Path: files[2] + ".damaged", As: filepath.Base(files[2])}
	addCatalog := func(folder string) error {
		return os.WriteFile(filepath.Join(folder, "catalog.db"), []byte("data"), 0o600)
	}

	for name, volumes := range layouts {
		t.Run(name, func(t *testing.T) {
			dir := newDataDir(t, volumes...)
			fill(t, dir, "data")
			if _, err := Link(dir, Recovery, linked, addCatalog); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("a missing file gives %v", err)
			}
			must(t, os.Link(filepath.Join(dir, files[2]), filepath.Join(dir, linked[2].Path)))
			crashes(2, func() { _, _ = Link(dir, Recovery, linked, addCatalog) })
			resume(t, dir)
			wantNumbers(t, dir)
			wantFiles(t, dir, "data")

			f, err := Link(dir, Recovery, linked, addCatalog)
			must(t, err)
			for _, name := range files {
				must(t, os.Remove(filepath.Join(dir, name)))
			}
			wantNumbers(t, dir, f.Number)
			wantFiles(t, f.Path, "data")
		})
	}
}

func TestAFolderThatIsBeingLinkedCountsAsInterrupted(t *testing.T) {
	dir := newDataDir(t)
	_, err := Link(dir, Recovery, nil, func(string) error {
		if !Interrupted(dir) {
			t.Error("a second process would discard the folder")
		}
		return nil
	})
	must(t, err)
	if Interrupted(dir) {
		t.Error("a whole folder counts as interrupted")
	}
}

// sizeOf returns the bytes in the folder's files, including those on other volumes. It visits every
// file, and leaves out what it cannot read.
func sizeOf(f Folder) (bytes int64) {
	parts, _ := os.ReadDir(f.Path)
	for _, part := range parts {
		path, err := filepath.EvalSymlinks(filepath.Join(f.Path, part.Name()))
		if err != nil {
			continue
		}
		_ = filepath.WalkDir(path, func(_ string, e fs.DirEntry, err error) error {
			if err != nil || !e.Type().IsRegular() {
				return nil
			}
			if info, err := e.Info(); err == nil {
				bytes += info.Size()
			}
			return nil
		})
	}
	return bytes
}
