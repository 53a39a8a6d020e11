package journal_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"syscall"
	"testing"

	"flotilla/raft/logstore/journal"
	"flotilla/raft/logstore/journal/journaltest"
)

const (
	id     = 7
	sector = journal.SectorBytes
	block  = journal.BlockBytes
	limit  = 8 * block
)

// fixture is a journal together with what its user knows.
type fixture struct {
	testing.TB
	*journal.Writer
	file journaltest.File
	// data and cursors are those of the records after saved.
	saved   journal.Cursor
	data    [][]byte
	cursors []journal.Cursor
}

func newFixture(t testing.TB) *fixture {
	r := &fixture{TB: t}
	var err error
	r.Writer, err = journal.Create(&r.file, id, limit)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// wrappedFixture returns a fixture that has gone round its file with n records of one block, of
// which two are live.
func wrappedFixture(t testing.TB, n int) *fixture {
	r := newFixture(t)
	for range n {
		if err := r.add(3000); err != nil {
			t.Fatal(err)
		}
		r.release(len(r.data) - 2)
	}
	return r
}

func (r *fixture) add(size int) error {
	seq, data := r.saved.Seq+uint64(len(r.data))+1, make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(seq)}).Read(data)
	c, err := r.Append(seq, data)
	if !errors.Is(err, journal.ErrFull) {
		r.data, r.cursors = append(r.data, data), append(r.cursors, c)
	}
	return err
}

func (r *fixture) release(n int) {
	if n > 0 {
		r.saved, r.data, r.cursors = r.cursors[n-1], r.data[n:], r.cursors[n:]
		r.Release(r.saved.Seq + 1)
	}
}

func (r *fixture) durable() []byte { return r.file.Cut(func(int) int { return 0 }) }

func (r *fixture) scan(image []byte) ([]journal.Record, error) {
	return journal.Image{ID: id, Bytes: image}.Scan(r.saved, r.saved.Seq+1)
}

// want checks that image yields at least n records, all as they were written.
func (r *fixture) want(image []byte, n int) {
	records, err := r.scan(image)
	if err != nil || len(records) < n {
		r.Fatalf("%d records, want %d: %v", len(records), n, err)
	}
	for i, rec := range records {
		b, err := rec.Read(bytes.NewReader(image), 0, int64(rec.Len))
		if err != nil || !bytes.Equal(b, r.data[i]) {
			r.Fatalf("record %d differs: %v", rec.Seq, err)
		}
	}
}

// TestTornWrite cuts a record after every byte, and loses any of its sectors: over older records,
// and where the ring wraps.
func TestTornWrite(t *testing.T) {
	for _, n := range []int{10, 13} {
		r := wrappedFixture(t, n)
		r.file.SyncErr = syscall.EIO
		if err := r.add(7900); !errors.Is(err, syscall.EIO) {
			t.Fatal(err)
		}
		for prefix := range 2*block + 1 {
			r.want(r.file.Cut(func(i int) int { return max(0, min(prefix-i*sector, sector)) }), 2+prefix/(2*block))
		}
		for some := range 256 {
			for _, mask := range []int{some, some << 8, some | 0xff00, some<<8 | 0xff} {
				r.want(r.file.Cut(func(i int) int { return mask >> i & 1 * sector }), 2)
			}
		}
	}
}

// TestRing appends and releases at random, at times on a full disk. No live record is ever
// overwritten.
func TestRing(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 30 {
		r := newFixture(t)
		for range 60 {
			r.file.Full = rng.IntN(2) == 0
			err := r.add(rng.IntN(11_000))
			if err != nil && (!errors.Is(err, journal.ErrFull) || len(r.data) == 0) {
				t.Fatalf("with %d live records: %v", len(r.data), err)
			}
			r.want(r.durable(), len(r.data))
			r.release(min(len(r.data), rng.IntN(4)-1))
		}
		if n := len(r.durable()); n > limit {
			t.Fatalf("the file has %d bytes", n)
		}
	}
}

// TestTrace bypasses the journal at every position of the ring, and then appends a record that
// may wrap.
func TestTrace(t *testing.T) {
	for n := range 16 {
		r := wrappedFixture(t, n)
		r.release(len(r.data))
		skipped := r.saved.Seq + 1
		r.Trace(skipped)
		traced := journal.Image{ID: id, Bytes: r.file.Cut(func(int) int { return sector })}
		if _, err := traced.Scan(r.saved, skipped); err == nil {
			t.Errorf("after %d records, nothing shows that the skipped one is missing", n)
		}

		for _, image := range []journal.Image{traced, {ID: id, Bytes: r.durable()}} {
			if records, err := image.Scan(r.saved, skipped+1); err != nil || len(records) > 0 {
				t.Errorf("after %d records, the trace reads as %v, error %v", n, records, err)
			}
		}

		cursor, err := r.Append(skipped+1, make([]byte, 7900))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := traced.Scan(cursor, skipped+2); err == nil {
			t.Errorf("after %d records, the trace in an older copy passes for the record after it", n)
		}

		image := journal.Image{ID: id, Bytes: r.durable()}
		records, err := image.Scan(r.saved, skipped+1)
		if err != nil || len(records) != 1 || records[0].Len != 7900 {
			t.Fatalf("after %d records, the next reads as %v, error %v", n, records, err)
		}

		clear(image.Bytes[records[0].Off:][:block])
		if _, err := image.Scan(r.saved, skipped+1); err == nil {
			t.Errorf("after %d records, damage to the next passes for a torn write", n)
		}
	}
}

// TestCorruptionIsNoTornTail: whatever is corrupted, Scan returns every record, for the caller's
// checksums to judge, or an error.
func TestCorruptionIsNoTornTail(t *testing.T) {
	for _, n := range []int{8, 10} {
		r := wrappedFixture(t, n)
		image := r.durable()
		for at := range image {
			if at%sector < sector-17 { // Scan reads only trailers
				continue
			}
			image[at] ^= 1 << (at / sector % 8)
			if records, err := r.scan(image); len(records) != 2 || err != nil {
				t.Fatalf("byte %d: %d records, %v", at, len(records), err)
			}
			image[at] ^= 1 << (at / sector % 8)
		}

		for at := 0; at < limit; at += sector {
			for name, damage := range map[string]func([]byte) []byte{
				"sector zeroed": func(b []byte) []byte {
					clear(b[at:][:sector])
					return b
				},
				"block zeroed": func(b []byte) []byte {
					clear(b[at:min(at+block, limit)])
					return b
				},
				"block misplaced": func(b []byte) []byte {
					copy(b[at:], image[5*block:][:block])
					return b
				},
				"file cut": func(b []byte) []byte { return b[:at] },
			} {
				if records, err := r.scan(damage(r.durable())); len(records) != 2 && err == nil {
					t.Fatalf("%s at %d: %d records and no error", name, at, len(records))
				}
			}
		}
	}
}

// TestLostWrite: the disk has dropped a synced sector. The record looks torn, but a later one
// proves that it was acknowledged.
func TestLostWrite(t *testing.T) {
	image, r := wrappedFixture(t, 8).durable(), wrappedFixture(t, 10)
	now := r.durable()
	copy(now[block:], image[block:][:sector])
	if records, err := r.scan(now); err == nil {
		t.Errorf("%d records and no error", len(records))
	}
}

func TestOneWriteOneSync(t *testing.T) {
	a, b := wrappedFixture(t, 10), wrappedFixture(t, 110)
	writes, syncs := b.file.Writes-a.file.Writes, b.file.Syncs-a.file.Syncs
	if writes != 100 || syncs != 100 {
		t.Errorf("100 records cost %d writes and %d syncs", writes, syncs)
	}
}

// TestFailedSyncIsFinal fails the sync of a record, and that of the file's growth.
func TestFailedSyncIsFinal(t *testing.T) {
	for _, size := range []int{1, 4 * block} {
		r := newFixture(t)
		r.file.SyncErr = syscall.EIO
		first := r.add(size)
		r.file.SyncErr = nil
		if second := r.add(1); !errors.Is(first, syscall.EIO) || !errors.Is(second, syscall.EIO) {
			t.Errorf("%v, then %v", first, second)
		}
	}
}

// FuzzScan: every record that Scan returns lies within the file.
func FuzzScan(f *testing.F) {
	r := wrappedFixture(f, 10)
	f.Add(r.durable(), r.saved.End, r.saved.Seq)
	f.Add([]byte{}, int64(-1), uint64(0))
	f.Fuzz(func(t *testing.T, image []byte, end int64, seq uint64) {
		records, _ := journal.Image{ID: id, Bytes: image}.Scan(journal.Cursor{Seq: seq, End: end}, seq+1)
		for _, rec := range records {
			if _, err := rec.Read(bytes.NewReader(image), 0, int64(rec.Len)); err != nil {
				t.Error(err)
			}
		}
	})
}
