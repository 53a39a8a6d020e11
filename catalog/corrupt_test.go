package catalog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/bbolt"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// catalogFile returns the bytes of a catalog with some history, and what it holds.
func catalogFile(t *testing.T) ([]byte, *View) {
	t.Helper()
	c, path := bootstrapped(t)
	_, err := c.NextIncarnation()
	must(t, err)
	apply(t, c, 1, EpochBump{1}, RegisterNode{ID: 2, Generation: 5, Addr: "a:1"})
	must(t, c.Close())
	b, err := os.ReadFile(path)
	must(t, err)
	return b, c.View()
}

// isCorruption reports whether err is a *CorruptionError that names its file.
func isCorruption(err error) bool {
	var bad *CorruptionError
	return errors.As(err, &bad) && bad.File != ""
}

// Any flipped bit is detected, or lies in unused space. It never kills the process, and never
// yields another state, an earlier one included.
func TestFlippedBits(t *testing.T) {
	file, want := catalogFile(t)
	rng := rand.New(rand.NewPCG(1, 2))
	found, tries := 0, 0
	// one path for all tries: a failed Open must release the file
	path := filepath.Join(t.TempDir(), "catalog.db")
	must(t, os.WriteFile(path, file, 0o600))
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()

	try := func(off int, bit byte) {
		tries++
		_, err := f.WriteAt([]byte{file[off] ^ bit}, int64(off))
		must(t, err)
		got, err := openPath(t, path)
		_, undo := f.WriteAt(file[off:off+1], int64(off))
		must(t, undo)
		switch {
		case isCorruption(err):
			found++
		case err != nil:
			t.Errorf("byte %d bit %02x: %v", off, bit, err)
		case !reflect.DeepEqual(got, want):
			t.Errorf("byte %d bit %02x: %s", off, bit, cmp.Diff(want, got))
		}
	}
	for off := 0; off < metaPageCount*4096; off += 4096 { // each byte of both metas
		for i := range boltfile.MetaBytes {
			try(off+i, 1<<rng.IntN(8))
		}
	}

	// and of what bbolt trusts without checking
	for page := metaPageCount * 4096; page < len(file); page += 4096 {
		for i := range 32 {
			try(page+i, 1<<rng.IntN(8))
		}
	}

	for range 150 {
		try(rng.IntN(len(file)), 1<<rng.IntN(8))
	}
	if found < 120 {
		t.Errorf("only %d of %d flips were found: this test looks at the wrong bytes", found, tries)
	}
	if _, err := openPath(t, path); err != nil {
		t.Errorf("the good file after all the bad ones: %v", err)
	}
	t.Logf("%d flips, %d found, the others harmless", tries, found)
}

// A file cut anywhere is refused, not mapped; the empty one too, because it once had an identity.
func TestTruncated(t *testing.T) {
	file, want := catalogFile(t)
	for n := 0; n < len(file); n += 512 {
		got, err := openImage(t, file[:n])
		if err == nil && cmp.Equal(got, want) {
			continue // what was cut off was not in use
		}
		if !isCorruption(err) {
			t.Errorf("%d of %d bytes: %v", n, len(file), err)
		}
		if n < 4*4096 && err == nil {
			t.Errorf("%d of %d bytes: opened", n, len(file))
		}
	}
}

func TestGarbage(t *testing.T) {
	noise := make([]byte, 64<<10)
	rng := rand.New(rand.NewPCG(3, 4))
	for i := range noise {
		noise[i] = byte(rng.Uint32())
	}
	for name, image := range map[string][]byte{
		"noise": noise, "zeros": make([]byte, 64<<10), "text": []byte(strings.Repeat("hello\n", 9000)), "one byte": {1},
	} {
		if _, err := openImage(t, image); !isCorruption(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
	dir := t.TempDir()
	if _, err := Open(dir, Options{}); err == nil {
		t.Error("a directory was opened")
	}
}

// edit changes the bucket of the catalog in file and returns the new file.
func edit(t *testing.T, file []byte, change func(*bbolt.Bucket)) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "catalog.db")
	must(t, os.WriteFile(path, file, 0o600))
	db, err := bbolt.Open(path, 0o600, nil)
	must(t, err)
	must(t, db.Update(func(tx *bbolt.Tx) error {
		change(tx.Bucket(bucketName))
		return nil
	}))
	must(t, db.Close())
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

// The seal detects records that are each valid but were not written together.
func TestRecordsOfDifferentTimes(t *testing.T) {
	file, s := catalogFile(t)
	older := *s
	older.Applied, older.Epoch, older.EpochTerm = 0, 0, 0
	for name, change := range map[string]func(*bbolt.Bucket){
		"older progress": func(b *bbolt.Bucket) {
			must(t, b.Put([]byte(keyProgress), frame(keyProgress, older.appendRecord(nil, keyProgress))))
		},
		"lost identity":    func(b *bbolt.Bucket) { must(t, b.Delete([]byte(keyIdentity))) },
		"lost seal":        func(b *bbolt.Bucket) { must(t, b.Delete([]byte(keySeal))) },
		"record of others": func(b *bbolt.Bucket) { must(t, b.Put([]byte("extra"), frame("extra", nil))) },
		"swapped":          func(b *bbolt.Bucket) { must(t, b.Put([]byte(keyNode), b.Get([]byte(keySettings)))) },
		"short record":     func(b *bbolt.Bucket) { must(t, b.Put([]byte(keyNode), []byte{1, 2, 3})) },
	} {
		if _, err := openImage(t, edit(t, file, change)); !isCorruption(err) {
			t.Errorf("%s: %v", name, err)
		}
	}

	// A catalog without any record must not look like a new node.
	_, err := openImage(t, edit(t, file, func(b *bbolt.Bucket) {
		must(t, b.ForEach(func(k, _ []byte) error { return b.Delete(bytes.Clone(k)) }))
	}))
	if !isCorruption(err) {
		t.Errorf("emptied: %v", err)
	}
}

// The error names the record and both checksums.
func TestCorruptionErrorNamesTheRecord(t *testing.T) {
	file, _ := catalogFile(t)
	for name, value := range map[string][]byte{
		"flipped body":           append(frame(keyNode, []byte{0x91, 1})[:5], 2),
		"body of another record": frame(keySettings, []byte{0x92, 2, 3}),
	} {
		_, err := openImage(t, edit(t, file, func(b *bbolt.Bucket) { must(t, b.Put([]byte(keyNode), value)) }))
		var bad *CorruptionError
		if !errors.As(err, &bad) || bad.Key != keyNode || bad.Want == bad.Got || bad.File == "" {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Records with valid checksums and invalid contents are refused, because the rest of the package
// trusts an opened catalog.
func TestStateValidatedAtOpen(t *testing.T) {
	_, s := catalogFile(t)
	for name, damage := range map[string]func(*View){
		"routing to nowhere": func(s *View) { s.Routing.Shards[3] = 77 },
		"node 0":             func(s *View) { s.Identity.NodeID = 0 },
		"no generation":      func(s *View) { s.Identity.Generation = 0 },
		"topology version 0": func(s *View) { s.Topology.Version = 0 },
	} {
		bad := *s
		damage(&bad)
		var want *CorruptionError
		if _, err := parseState(stateRecords(&bad)); !errors.As(err, &want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A newer format is refused with an error that names it and the next step, whatever its other
// records are; the file is not touched.
func TestNewerFormatRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "catalog.db")
	must(t, createFile(path, newestFormat()+1))
	before, err := os.ReadFile(path)
	must(t, err)
	for range 2 {
		_, err = Open(path, Options{})
		var format *FormatError
		if !errors.Is(err, ErrNewerFormat) || !errors.As(err, &format) || format.Found != newestFormat()+1 ||
			format.Known != newestFormat() {
			t.Fatalf("got %v", err)
		}
		if s := err.Error(); !strings.Contains(s, path) || !strings.Contains(s, "start the newer version") {
			t.Errorf("the error is %q", s)
		}
	}

	after, err := os.ReadFile(path)
	must(t, err)
	if !bytes.Equal(before, after) {
		t.Error("a file of a newer format was written to")
	}
}

func TestUnreleasedFormatRefused(t *testing.T) {
	for _, old := range []uint64{1, 2} {
		path := filepath.Join(t.TempDir(), "catalog.db")
		must(t, createFile(path, old))
		_, err := Open(path, Options{})
		e, ok := errors.AsType[*FormatError](err)
		if !ok || e.Found != old || errors.Is(err, ErrNewerFormat) ||
			!strings.Contains(err.Error(), "before the first release") {
			t.Errorf("format %d: %v", old, err)
		}
	}
}

// TestFormat3Bytes pins the bytes of format 3. Changing them breaks existing files.
func TestFormat3Bytes(t *testing.T) {
	s := testBootstrap().viewForTest()
	s.Imports = []Import{{ID: 3, Kind: "q", Node: 2, Token: 0xfeed}}
	three := "\x93\x01\x02\x03"
	group := func(id string) string {
		m := "\x95\x00" + three + "\x90\x90\x90"
		return "\x9b" + id + "\xa0" + three + "\x90\x00" + m + m + "\x90\x90\x90\xc2"
	}
	for key, want := range map[string]string{
		keyFormat:   "\x03",
		keyTokens:   "\x90",
		keyImports:  "\x91\x94\x03\xa1q\x02\xcd\xfe\xed",
		keyNode:     "\x91\x02",
		keySettings: "\x92\x02\x03",
		keyProgress: "\x93\x04\x05\x06",
		keyIdentity: "\x94\xc4\x10\x01\x02\x03\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\xa8flotilla\x01\xcd\xfe\xed",
		keyTopology: "\x92\x01\x93\x96\x01\xae127.0.0.1:7401\xa0\x00\x01\xa0\x96\x02\xae127.0.0.1:7402\xa0\x00\x01\xa0\x96\x03\xae127.0.0.1:7403\xa0\x00\x01\xa0",
		keyGroups:   "\x93" + group("\x00") + group("\x01") + group("\x02"),
		keyRouting:  "\x92\x01\xdc\x04\x00" + strings.Repeat("\x01\x02", wire.Shards/2),
	} {
		if got := string(stateRecords(&s)[key]); got != want {
			t.Errorf("%s: got %q, want %q", key, got, want)
		}
	}

	got := frame("node", []byte("\x91\x02"))
	if binary.BigEndian.Uint32(got) != checksum("node", []byte("\x91\x02")) || len(got) != 6 {
		t.Errorf("frame % x", got)
	}
}

func (b Birth) viewForTest() View {
	s := b.view()
	s.Format, s.Incarnation, s.Epoch, s.EpochTerm, s.Applied = 3, 2, 4, 5, 6
	return s
}

func TestInspect(t *testing.T) {
	c, path := bootstrapped(t)
	if _, err := Inspect(path, 10*time.Millisecond); !errors.Is(err, ErrInUse) {
		t.Errorf("while it is in use: %v", err)
	}

	must(t, c.Close())
	before, err := os.ReadFile(path)
	must(t, err)
	s, err := Inspect(path, time.Second)
	if err != nil || !cmp.Equal(s, c.View()) {
		t.Errorf("%v %s", err, cmp.Diff(c.View(), s))
	}

	after, err := os.ReadFile(path)
	must(t, err)
	if !bytes.Equal(before, after) {
		t.Error("inspecting wrote to the file")
	}

	missing := filepath.Join(t.TempDir(), "catalog.db")
	if _, err := Inspect(missing, time.Second); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(missing); err == nil {
		t.Error("inspecting made a file")
	}
}
