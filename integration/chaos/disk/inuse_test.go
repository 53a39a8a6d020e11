package disk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// boltFile returns a file with 300 values of 100 bytes in a nested bucket, all "L". Its free pages
// have earlier ones, all "D".
func boltFile(t *testing.T) []byte {
	path := filepath.Join(t.TempDir(), "db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true})
	must(t, err)
	for _, letter := range []string{"D", "L"} {
		must(t, db.Update(func(tx *bbolt.Tx) error {
			outer, err := tx.CreateBucketIfNotExists([]byte("outer"))
			must(t, err)
			inner, err := outer.CreateBucketIfNotExists([]byte("inner"))
			must(t, err)
			for i := range 300 {
				err = errors.Join(err, inner.Put(fmt.Appendf(nil, "%03d", i), bytes.Repeat([]byte(letter), 100)))
			}
			return err
		}))
	}

	must(t, db.Close())
	file, err := os.ReadFile(path)
	must(t, err)
	return file
}

func TestOnlyLiveKeysAndValuesOfABoltFileAreInUse(t *testing.T) {
	file := boltFile(t)
	var found []byte
	for _, s := range inUseOfBolt(bytes.NewReader(file), int64(len(file))) {
		found = append(found, file[s.offset:][:s.length]...)
	}
	live := bytes.Count(found, []byte("L"))
	if live != 300*100 || len(found) != 300*103 || !bytes.Contains(file, []byte("DDD")) {
		t.Errorf("%d bytes are in use and %d of them are live values, want 30900 and 30000", len(found), live)
	}
}

// A file may be damaged again and again before flotilla repairs it.
func TestTheBytesInUseOfADamagedFileAreWithinIt(t *testing.T) {
	whole := boltFile(t)
	for seed := range 200 {
		rng := seeded(seed)
		file := bytes.Clone(whole[:1+rng.IntN(len(whole))])
		for range 30 {
			file[min(rng.IntN(len(file))/pageSize*pageSize+rng.IntN(80), len(file)-1)] ^= 1 << rng.IntN(8)
		}
		size := int64(len(file))
		for _, inUse := range []func(io.ReaderAt, int64) []span{inUseOfBolt, inUseOfJournal, inUseOfTree} {
			for _, s := range inUse(bytes.NewReader(file), size) {
				if s.offset < 0 || s.length < 0 || s.offset+s.length > size {
					t.Fatalf("seed %d: %v in a file of %d bytes", seed, s, size)
				}
			}
		}
	}
}
