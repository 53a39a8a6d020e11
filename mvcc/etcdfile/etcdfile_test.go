package etcdfile

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

func put(revision int64, size int) state.Record {
	kv := mvccwire.KeyValue{
		Key:            fmt.Append(nil, revision),
		Value:          make([]byte, size),
		CreateRevision: revision,
		ModRevision:    revision,
		Version:        1,
	}
	return state.Record{Revision: revision, KV: kv.Append(nil)}
}

// sample returns a state with n puts, and its bare database.
func sample(t testing.TB, n int64) (stream, database []byte) {
	var b bytes.Buffer
	w := state.NewWriter(&b, state.Head{Revision: n + 2, Compacted: 2, Stamp: 1})
	for _, id := range []int64{-7, -1, 3, 1 << 62} {
		must(t, w.Lease(state.Lease{ID: id, TTL: 60, Stamp: 1}))
	}

	for i := range n {
		must(t, w.Record(put(i+2, int(i*100))))
	}
	must(t, w.Record(state.Record{
		Revision: n + 2,
		Sub:      1,
		Deleted:  true,
		KV:       mvccwire.KeyValue{Key: []byte("2")}.Append(nil),
	}))
	must(t, w.Close())
	db, err := FromState(t.Context(), bytes.NewReader(b.Bytes()), t.TempDir())
	must(t, err)
	defer db.Close()
	database, err = io.ReadAll(db)
	must(t, err)
	return b.Bytes(), database
}

func summed(database []byte) []byte {
	sum := sha256.Sum256(database)
	return slices.Concat(database, sum[:])
}

func zipped(file []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	w.Write(file)
	w.Close()
	return b.Bytes()
}

func flipped(file []byte, at int) []byte {
	file = bytes.Clone(file)
	file[at] ^= 0x40
	return file
}

type contents map[string]map[string][]byte

func databaseOf(t *testing.T, pageSize int, c contents) []byte {
	path := filepath.Join(t.TempDir(), "db")
	db, err := bolt.Open(path, 0o600, &bolt.Options{PageSize: pageSize, NoSync: true, NoFreelistSync: true})
	must(t, err)
	must(t, db.Update(func(tx *bolt.Tx) error {
		for name, pairs := range c {
			b, err := tx.CreateBucket([]byte(name))
			must(t, err)
			for k, v := range pairs {
				must(t, b.Put([]byte(k), v))
			}
		}
		return nil
	}))
	must(t, db.Close())
	file, err := os.ReadFile(path)
	must(t, err)
	return file
}

func convert(t testing.TB, file []byte, quota int64) ([]byte, Summary, error) {
	var b bytes.Buffer
	dir := t.TempDir()
	s, err := ToState(t.Context(), &b, bytes.NewReader(file), dir, quota)
	if left, _ := os.ReadDir(dir); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
	return b.Bytes(), s, err
}

func TestEveryFormGivesTheSameState(t *testing.T) {
	want, db := sample(t, 320) // more than one transaction
	for name, file := range map[string][]byte{
		"snapshot":       summed(db),
		"gzipped":        zipped(summed(db)),
		"bare":           db,
		"bare and grown": slices.Concat(db, make([]byte, 1<<20)),
	} {
		got, s, err := convert(t, file, 0)
		if err != nil || !bytes.Equal(got, want) || (len(s.Notes) > 0) != strings.HasPrefix(name, "bare") {
			t.Errorf("%s: %d of %d bytes, %+v, %v", name, len(got), len(want), s, err)
		}
	}
}

func TestRevisionsAreThoseThatEtcdStartsWith(t *testing.T) {
	at := func(revision int64) []byte { return position(state.Record{Revision: revision}) }
	five := map[string][]byte{string(at(5)): put(5, 70_000).KV}
	for name, c := range map[string]struct {
		contents
		revision, compacted int64
	}{
		"new":        {contents{"key": nil, "meta": nil}, 1, -1},
		"unfinished": {contents{"key": five, "meta": {finishedKey: at(2), scheduledKey: at(4)}}, 5, 4},
		"emptied":    {contents{"key": nil, "meta": {finishedKey: at(9), scheduledKey: at(9)}}, 9, 9},
		"bumped":     {contents{"key": {string(at(900)): {}}, "meta": {scheduledKey: at(900)}}, 900, 900},
	} {
		for _, pageSize := range []int{4 << 10, 16 << 10, 64 << 10} {
			stream, _, err := convert(t, summed(databaseOf(t, pageSize, c.contents)), 0)
			must(t, err)
			r, err := state.NewReader(bytes.NewReader(stream))
			must(t, err)
			if h := r.Head(); h.Revision != c.revision || h.Compacted != c.compacted {
				t.Errorf("%s, pages of %d: %+v", name, pageSize, h)
			}
		}
	}
}

func TestABadFileIsNamed(t *testing.T) {
	_, db := sample(t, 20)
	file := summed(db)
	for i, c := range []struct {
		file []byte
		want string
	}{
		{nil, "empty"},
		{[]byte("x"), "not a snapshot"},
		{[]byte("FLTA...."), "keyspace restore --from"},
		{file[:100], "truncated"},
		{file[:3*4096], "truncated"},
		{file[:len(file)-1], "truncated"},
		{zipped(file)[:300], "truncated"},
		{flipped(zipped(file), len(zipped(file))-6), "gzip file is damaged"},
		{slices.Concat(file, []byte("\n")), "not a checksum"},
		{flipped(file, 20_000), "does not match"},
		{flipped(db, 4096+40), "second page"},
		{flipped(db, 5*4096), "page 5"},
		{databaseOf(t, 4096, contents{"meta": nil}), "not etcd's"},
		{databaseOf(t, 4096, contents{"meta": nil, "key": {"k": {1}}}), "not a revision"},
		{databaseOf(t, 4096, contents{"meta": {versionKey: []byte("3.10.0")}, "key": nil}), "3.10.0"},
	} {
		_, _, err := convert(t, c.file, 0)
		if fault, _ := errors.AsType[Fault](err); !strings.Contains(string(fault), c.want) {
			t.Errorf("file %d: %v, want %q", i, err, c.want)
		}
	}
}

func TestAQuotaErrorNamesAQuotaThatFits(t *testing.T) {
	_, db := sample(t, 20)
	_, _, err := convert(t, db, 5000)
	over, ok := errors.AsType[*QuotaError](err)
	if !ok {
		t.Fatal(err)
	}
	_, _, err = convert(t, db, over.Size)
	must(t, err)
}

// A bare database has no checksum, so damage reaches the reader of pages.
func FuzzDamagedDatabase(f *testing.F) {
	_, db := sample(f, 20)
	for page := uint16(2); int(page)*4096 < len(db); page++ {
		for _, field := range []uint16{8, 10, 12, 20, 24} {
			f.Add(page*4096+field, []byte{byte(page)})
		}
	}
	f.Fuzz(func(t *testing.T, at uint16, patch []byte) {
		file := bytes.Clone(db)
		copy(file[int(at)%len(file):], patch)
		if _, _, err := convert(t, file, 0); err != nil && !errors.As(err, new(Fault)) {
			t.Fatal(err)
		}
	})
}
