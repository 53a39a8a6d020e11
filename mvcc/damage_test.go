package mvcc_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/raft/wire"
)

func TestScrubFindsDamageAndTheFileIsKept(t *testing.T) {
	var reported error
	r := start(t, mvcc.Options{Damaged: func(_ flotilla.GroupID, err error) { reported = err }})
	for i := range 200 {
		r.apply(put(i, 5000))
	}

	must(t, r.Flush())
	whole, err := os.ReadFile(r.path())
	must(t, err)
	flipped, applied := bytes.Clone(whole), r.index
	flipped[len(whole)*3/4] ^= 1
	scrub := func() {
		t.Helper()
		must(t, os.WriteFile(r.path(), flipped, 0o600))
		_, damaged, err := r.store.Scrub(func(int) error { return nil })
		must(t, err)
		if damaged != 1 || !errors.Is(reported, flotilla.ErrReopen) || strings.Contains(reported.Error(), r.dir) {
			t.Fatalf("%d damaged files, and the reported error is %v", damaged, reported)
		}
	}
	scrub()
	must(t, os.WriteFile(r.path(), whole, 0o600))
	if r.make(1).index != applied {
		t.Fatal("an error that has passed cost the file")
	}

	scrub()
	r.make(1)
	if kept, _ := os.ReadFile(r.path() + ".damaged"); r.index != 0 || !bytes.Equal(kept, flipped) {
		t.Fatalf("the machine begins at %d, and %d bytes are set aside", r.index, len(kept))
	}

	must(t, r.store.DropLeftovers(1, r.Machine))
	if files, _ := os.ReadDir(r.dir); len(files) != 0 {
		t.Fatalf("left: %v", files)
	}
}

func TestOldFileGetsItsOwnerAndServesNoOther(t *testing.T) {
	r := start(t, mvcc.Options{})
	old, err := os.ReadFile(filepath.Join("testdata", "format1", "1.tree"))
	must(t, err)
	must(t, os.WriteFile(r.path(), old, 0o600))
	r.store.Identify(wire.ClusterID{1})
	r.make(1).tick(tickUntilIdle)
	must(t, r.Flush())
	unnamed, err := os.ReadFile(r.path())
	must(t, err)
	must(t, os.WriteFile(filepath.Join(r.dir, "3.tree"), unnamed, 0o600))
	first := r.Machine
	if r.make(3).index == 0 {
		t.Fatal("the file was named before a replica had matched it with its log")
	}

	first.Attach(func() func() { return func() {} })
	r.tick(1)
	named, err := os.ReadFile(r.path())
	must(t, err)
	must(t, os.WriteFile(filepath.Join(r.dir, "2.tree"), named, 0o600))
	own := r.make(1).index
	if other := r.make(2).index; own == 0 || other != 0 {
		t.Fatalf("its own group begins at %d, another at %d", own, other)
	}

	r.store.Identify(wire.ClusterID{2})
	r.make(1)
	if kept, _ := filepath.Glob(filepath.Join(r.dir, "*.foreign-*")); r.index != 0 || len(kept) != 2 {
		t.Fatalf("another cluster begins at %d, and keeps %v", r.index, kept)
	}
}

func TestFileWithoutAWriterGetsOneWhenItIsOpened(t *testing.T) {
	for _, isOpened := range []bool{false, true} {
		r := start(t, mvcc.Options{})
		r.apply(put(0, 10))
		must(t, r.Flush())
		r.store.SetWriter("start-A")
		if isOpened {
			r.make(1).Attach(func() func() { return func() {} })
			r.tick(1)
		}
		must(t, r.store.SetAsideUnlessWrittenBy(1, func(start string) bool { return start == "start-A" }))
		if _, err := os.Stat(r.path()); (err == nil) != isOpened {
			t.Errorf("a file that was opened (%t) gives %v", isOpened, err)
		}
	}
}

func TestReadsOfTheFileAreReportedToTheEngine(t *testing.T) {
	r := start(t, mvcc.Options{})
	for i := range 20 {
		r.apply(put(i, 5000))
	}

	for _, file := range []string{"new", "loaded"} {
		var begun, ended int
		r.Attach(func() func() {
			begun++
			return func() { ended++ }
		})
		r.tick(tickUntilIdle)
		begun, ended = 0, 0
		r.query(request(mvccwire.OpRange, everything(0)))
		if begun < 3 || ended != begun {
			t.Errorf("a scan of a %s file has begun %d reads and ended %d", file, begun, ended)
		}
		r.make(1)
	}
}
