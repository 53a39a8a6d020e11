package mvcc_test

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
)

const tickUntilIdle = 100 * mvcc.TicksPerSecond

func TestKeyspacesBecomeIdle(t *testing.T) {
	r := start(t, mvcc.Options{MaxOpenFiles: 3})
	for g := range flotilla.GroupID(40) {
		r.make(g + 1).apply(put("a", 10))
	}

	r.tick(10)
	if files, _ := os.ReadDir(r.dir); len(files) > 0 {
		t.Fatalf("%d files after a second", len(files))
	}

	for range tickUntilIdle {
		r.tick(1)
		if r.store.Load()[0] > 3 {
			t.Fatalf("%d open files", r.store.Load()[0])
		}
	}
	if load := r.store.Load(); load != [3]int{} {
		t.Fatalf("files, active machines and dirty bytes when idle: %v", load)
	}

	r.crash()
	_, err := r.Changes(3, 1, true)
	must(t, err)
	if r.Summary().Keys != 1 || r.index != 1 || r.store.Load() != [3]int{} {
		t.Fatalf("after a start: %+v at %d, load %v", r.Summary(), r.index, r.store.Load())
	}

	r.tick(tickUntilIdle)
	if files, _ := os.ReadDir(r.dir); len(files) != 40 {
		t.Fatalf("%d files are left of 40 keyspaces, most of which have no machine", len(files))
	}

	must(t, r.Close())
	if _, err := r.Query(nil); err != mvcc.ErrClosed || r.store.Lookup(1) != nil || r.make(1).index != 0 {
		t.Fatalf("the state outlives its replica: %v", err)
	}
}

func TestCompactionFreesDiskSpace(t *testing.T) {
	r := start(t, mvcc.Options{FlushBytes: 16 << 10})
	for i := range 1000 {
		r.apply(put(i%400, 500))
	}

	r.apply(
		request(mvccwire.OpDeleteRange, &pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}),
		put("a", 1),
		compact(1003),
	)
	r.tick(2 * mvcc.TicksPerSecond)
	strict, _ := r.Changes(1002, 1, true)
	tail, _ := r.Tail(1002, 1, true)
	if strict.Compacted != 1003 || len(tail.Events) != 400 || tail.Events[0].Prev == nil {
		t.Fatalf("two seconds after the compaction: Changes %+v, Tail has %d events", strict, len(tail.Events))
	}

	r.tick(3)
	r.crash() // in the middle of the sweep
	r.tick(tickUntilIdle)
	if tail, _ := r.Tail(1002, 1, true); r.fileSize() > 9<<10 || tail.Compacted != 1003 {
		t.Fatalf("%d bytes for one key, Tail %+v", r.fileSize(), tail)
	}
}

// The comparison with etcd leaves this case out, because etcd 3.7.4 loses the key.
func TestCompactionKeepsAKeyThatItsRevisionPutAgain(t *testing.T) {
	r := start(t, mvcc.Options{})
	key := []byte("k")
	r.apply(request(mvccwire.OpPut, &pb.PutRequest{Key: key, Value: []byte("old")}))
	r.apply(txn(&pb.DeleteRangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, &pb.PutRequest{
		Key:   key,
		Value: []byte("new"),
	}))
	for _, revision := range []int64{3, 4} {
		r.apply(put("other", 1), compact(revision))
		r.tick(tickUntilIdle)
		got := response(t, r.query(request(mvccwire.OpRange, &pb.RangeRequest{Key: key})), &pb.RangeResponse{})
		if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != "new" {
			t.Fatalf("after the sweep up to revision %d: %v", revision, got.Kvs)
		}
	}
}

func TestFullDiskDelaysWritesAndLosesNone(t *testing.T) {
	var free int64
	r := start(t, mvcc.Options{FlushBytes: 1 << 10, FreeSpace: func(string) (int64, error) { return free, nil }})
	var err error
	for i := 0; err == nil && i < 100; i++ {
		r.tick(1)
		_, err = r.try(put(i, 100))
	}

	want := r.state()
	_, freezing := r.Freeze()
	for _, err := range []error{err, freezing, r.Restore(99, bytes.NewReader(want))} {
		if !errors.Is(err, flotilla.ErrNoSpace) {
			t.Fatalf("%v, want ErrNoSpace", err)
		}
	}

	free = 1 << 40
	r.tick(tickUntilIdle)
	r.crash()
	if !bytes.Equal(r.state(), want) || r.Summary().Keys != int64(r.index) {
		t.Fatalf("%+v at %d", r.Summary(), r.index)
	}
}

// A file with a flipped bit or a lost end gives the right state of the index that it reports, or
// ErrDamaged.
func TestDamageGivesNoWrongAnswer(t *testing.T) {
	reported, found := 0, 0
	r := start(t, mvcc.Options{Damaged: func(flotilla.GroupID, error) { reported++ }})
	all := request(mvccwire.OpRange, everything(0))
	want := map[flotilla.Index][]byte{0: r.query(all)}
	for i := range 80 {
		r.apply(put(i, 100))
		if i%40 == 39 {
			must(t, r.Flush())
			want[r.index] = r.query(all)
		}
	}

	whole, err := os.ReadFile(r.path())
	must(t, err)
	for at := 0; at < len(whole); at += 101 {
		flipped := bytes.Clone(whole)
		flipped[at] ^= 1 << (at % 8)
		for _, content := range [][]byte{flipped, whole[:at]} {
			must(t, os.WriteFile(r.path(), content, 0o600))
			got, err := r.make(1).Query(all)
			if errors.Is(err, flotilla.ErrDamaged) {
				found++
				_, err := r.try(put("a", 1))
				if !errors.Is(err, flotilla.ErrDamaged) || r.make(1).index != 0 {
					t.Fatalf("byte %d: the damaged state is still in use: %v", at, err)
				}
			} else if err != nil || !bytes.Equal(got, want[r.index]) {
				t.Fatalf("byte %d: wrong answer at index %d: %v", at, r.index, err)
			}
		}
	}

	must(t, os.WriteFile(r.path(), whole, 0o600))
	must(t, os.Remove(r.make(1).path()))
	if _, err := r.Query(all); !errors.Is(err, flotilla.ErrDamaged) || found == 0 || reported != found+1 {
		t.Fatalf("without its file: %v; damage was found %d times and reported %d times", err, found, reported)
	}
}

// etcd may save a snapshot before its compaction has finished, or with a key whose lease is gone.
func TestRestoreDropsObsoleteRecords(t *testing.T) {
	record := func(key string, revision int64) state.Record {
		kv := mvccwire.KeyValue{Key: []byte(key), CreateRevision: 2, ModRevision: revision, Version: revision, Lease: 7}
		return state.Record{Revision: revision, KV: kv.Append(nil)}
	}
	stream := func(records ...state.Record) *bytes.Buffer {
		var b bytes.Buffer
		w := state.NewWriter(&b, state.Head{Revision: 20, Compacted: 6})
		for _, r := range records {
			must(t, w.Record(r))
		}
		must(t, w.Close())
		return &b
	}
	r, clean := start(t, mvcc.Options{}), start(t, mvcc.Options{})
	deletion := state.Record{Revision: 4, Deleted: true, KV: mvccwire.KeyValue{Key: []byte("b")}.Append(nil)}
	must(t, r.Restore(1, stream(record("a", 3), deletion, record("a", 5), record("a", 9))))
	must(t, clean.Restore(1, stream(record("a", 5), record("a", 9))))
	for range 2 {
		if !bytes.Equal(r.state(), clean.state()) || r.Summary() != clean.Summary() {
			t.Fatalf("%+v, want %+v", r.Summary(), clean.Summary())
		}
		r.tick(tickUntilIdle)
	}

	whole := clean.state()
	for n := range whole {
		if err := r.Restore(2, bytes.NewReader(whole[:n])); !errors.Is(err, state.ErrInvalid) {
			t.Fatalf("the first %d bytes: %v", n, err)
		}
	}
	if _, err := os.Stat(r.path() + ".new"); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("a failed restore has left its file: %v", err)
	}
}

// testdata/format1 has a log, and the file and snapshot that it led to. They must never be
// regenerated.
func TestStoredFormats(t *testing.T) {
	read := func(name string) []byte {
		b, err := os.ReadFile(filepath.Join("testdata", "format1", name))
		must(t, err)
		return b
	}
	replayed := start(t, mvcc.Options{})
	restored := start(t, mvcc.Options{})
	opened := start(t, mvcc.Options{})
	for f := (mvccwire.Fields{Rest: read("commands")}); f.Next(); {
		replayed.apply(f.Bytes)
	}

	must(t, restored.Restore(replayed.index, bytes.NewReader(read("state"))))
	must(t, os.WriteFile(opened.path(), read("1.tree"), 0o600))
	old := request(mvccwire.OpRange, everything(replayed.Summary().Compacted))
	for i, r := range []*replica{replayed, restored.make(1), opened.make(1)} {
		if !bytes.Equal(r.state(), read("state")) || r.Summary() != opened.Summary() ||
			r.index != opened.index || !bytes.Equal(r.query(old), opened.query(old)) {
			t.Errorf("replica %d has %+v at %d, or other keys", i, r.Summary(), r.index)
		}
	}
}

func TestStoreRemovesOnlyHalfBuiltFilesByItself(t *testing.T) {
	r := start(t, mvcc.Options{})
	stays := map[string]bool{"98.tree": true, "99.tree.new": false}
	for name := range stays {
		must(t, os.WriteFile(filepath.Join(r.dir, name), []byte("keys"), 0o600))
	}
	r.tick(60 * mvcc.TicksPerSecond)
	for name, want := range stays {
		if _, err := os.Stat(filepath.Join(r.dir, name)); (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}
