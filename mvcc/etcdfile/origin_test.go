package etcdfile

import (
	"bytes"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"

	"flotilla/catalog"
)

// largestOrigin has the longest encoding.
var largestOrigin = Origin{math.MaxUint64, math.MaxUint64, slices.Repeat([]uint64{math.MaxUint64}, catalog.MaxCopySources)}

func wantOrigin(t *testing.T, what string, file []byte, want Origin) {
	t.Helper()
	got, whole, err := PeekOrigin(bytes.NewReader(file))
	must(t, err)
	if again, _ := io.ReadAll(whole); !reflect.DeepEqual(got, want) || !bytes.Equal(again, file) {
		t.Errorf("%s names %+v, want %+v; %d of its %d bytes are left", what, got, want, len(again), len(file))
	}
}

func TestAMarkNamesTheTenantAndChangesNothingElse(t *testing.T) {
	stream, database := sample(t, 50)
	wantOrigin(t, "a file without a mark", summed(database), Origin{})
	largestOrigin.Mark(database)
	for what, file := range map[string][]byte{"a snapshot": summed(database), "a gzip file": zipped(summed(database))} {
		wantOrigin(t, what, file, largestOrigin)
		if got, _, err := convert(t, file, 0); err != nil || !bytes.Equal(got, stream) {
			t.Errorf("%s gives another state: %v", what, err)
		}
	}
	wantOrigin(t, "a damaged mark", flipped(flipped(database, markOffset+12), markedBytes/2+markOffset+12), Origin{})
}

// etcd may have got any tenant's keys since it was restored from an export.
func TestADatabaseThatEtcdHasUsedNamesNoTenant(t *testing.T) {
	_, database := sample(t, 3)
	largestOrigin.Mark(database)
	path := filepath.Join(t.TempDir(), "db")
	must(t, os.WriteFile(path, database, 0o600))
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true})
	must(t, err)
	defer db.Close()

	var snapshot bytes.Buffer
	must(t, db.View(func(tx *bolt.Tx) error {
		_, err := tx.WriteTo(&snapshot)
		return err
	}))
	wantOrigin(t, "its snapshot", snapshot.Bytes(), Origin{})

	must(t, db.Update(func(tx *bolt.Tx) error { return tx.Bucket([]byte(metaBucket)).Put([]byte("k"), nil) }))
	written, err := os.ReadFile(path)
	must(t, err)
	wantOrigin(t, "its file after one commit", written, Origin{})
}

func TestAnExportOfVersion010StillImports(t *testing.T) {
	file, err := os.ReadFile("testdata/export-0.10.db.gz")
	must(t, err)
	wantOrigin(t, "the export", file, Origin{})
	stream, summary, err := convert(t, file, 0)
	if err != nil || !summary.HasAuth || len(summary.Notes) > 0 || !bytes.Contains(stream, []byte("exported by 0.10")) {
		t.Errorf("%+v: %v", summary, err)
	}
}

func FuzzPeekOrigin(f *testing.F) {
	_, database := sample(f, 1)
	largestOrigin.Mark(database)
	for _, seed := range [][]byte{nil, database[:markedBytes], database[:markedBytes-1], zipped(database), []byte(gzipMagic)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		_, whole, err := PeekOrigin(bytes.NewReader(file))
		if err != nil && !errors.As(err, new(Fault)) {
			t.Fatal(err)
		}
		if again, _ := io.ReadAll(whole); !bytes.Equal(again, file) {
			t.Errorf("%d of %d bytes are left", len(again), len(file))
		}
	})
}
