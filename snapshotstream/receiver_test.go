package snapshotstream_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"slices"
	"syscall"
	"testing"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

var must = testenv.Must

// A transfer resumes at every boundary, after a broken connection and after a restart, and from
// another node.
func TestResumeAtEveryBoundary(t *testing.T) {
	const chunks = 70 // more than there are windows
	one, other := source(t, 4, 12, chunks*chunk-5), source(t, 4, 12, chunks*chunk-5)
	for restart := range 2 {
		for n := range chunks + 1 {
			s, disk := newStore(t)
			r, err := s.Accept(one.Header())
			must(t, err)
			must(t, errors.Join(feedChunks(r, one, n), r.Close(), r.Close()))
			if restart == 1 {
				disk = disk.Restart(snapshottest.None)
				s = open(t, disk)
			}

			want := min(uint64(n)*chunk, one.Header().BodyLength)
			if _, durable, ok := s.Staged(4); !ok || durable != want {
				t.Fatalf("%d chunks, restart %d: noted %d, want %d", n, restart, durable, want)
			}

			r, err = s.Accept(other.Header())
			if err != nil || r.Offset() != want {
				t.Fatalf("%d chunks, restart %d: resumes at %d: %v", n, restart, r.Offset(), err)
			}

			h, err := finish(r, other)
			must(t, err)
			body, err := read(s, h)
			if err != nil || !bytes.Equal(body, bodyOf(12, chunks*chunk-5)) {
				t.Fatalf("%d chunks, restart %d: %v", n, restart, err)
			}
			if _, err := s.Accept(one.Header()); !errors.Is(err, snapshotstream.ErrHeld) {
				t.Fatalf("offered again: %v", err)
			}
		}
	}
}

// A session that resumes a transfer takes it from the one that began it, which notices with its
// next step.
func TestTakenOver(t *testing.T) {
	x := source(t, 4, 12, 200*chunk) // a checkpoint every three chunks
	s := open(t, snapshottest.NewDisk())
	first, err := s.Accept(x.Header())
	must(t, err)
	must(t, feedChunks(first, x, 7))
	second, err := s.Accept(x.Header())
	if err != nil || second.Offset() != 7*chunk {
		t.Fatalf("resumes at %d: %v", second.Offset(), err)
	}

	if err := feedChunks(first, x, 1); !errors.Is(err, snapshotstream.ErrTakenOver) {
		t.Errorf("the first one: %v", err)
	}
	if _, err := first.Finish(nil); !errors.Is(err, snapshotstream.ErrTakenOver) {
		t.Errorf("the first one ends: %v", err)
	}
	if first.Durable() != 0 {
		t.Errorf("the first one has %d bytes", first.Durable())
	}

	testenv.NoError(t, first.Close())
	if _, err := finish(second, x); err != nil {
		t.Error(err)
	}
}

// Another snapshot of the group takes the place of one that is here in part.
func TestAnotherIsOffered(t *testing.T) {
	s, disk := newStore(t)
	old, x := source(t, 4, 12, 20*chunk), source(t, 4, 15, 3*chunk)
	r, err := s.Accept(old.Header())
	must(t, err)
	must(t, feedChunks(r, old, 7))
	_, err = receive(s, x)
	must(t, err)
	if err := feedChunks(r, old, 1); !errors.Is(err, snapshotstream.ErrTakenOver) {
		t.Errorf("the old one goes on: %v", err)
	}
	if _, err := s.Accept(old.Header()); !errors.Is(err, snapshotstream.ErrOvertaken) {
		t.Errorf("the old one again: %v", err)
	}
	testenv.NoError(t, errors.Join(r.Close(), checkStore(s, disk, 4, func(wire.Index) int { return 3 * chunk })))
}

// A newer snapshot that was made here while one came is the one that stays.
func TestSupersededAtTheEnd(t *testing.T) {
	s, disk := newStore(t)
	x := source(t, 4, 12, 3*chunk)
	r, err := s.Accept(x.Header())
	must(t, err)
	mustMake(t, s, 4, 13, 100)
	if _, err := finish(r, x); !errors.Is(err, snapshotstream.ErrOvertaken) {
		t.Errorf("finished with %v", err)
	}
	if err := checkStore(s, disk, 4, func(wire.Index) int { return 100 }); err != nil || len(s.List(4)) != 1 {
		t.Errorf("held %v: %v", indexes(s, 4), err)
	}
}

// An offer with the id of a partial snapshot but another header does not resume it. Otherwise a
// peer that guesses an id could corrupt the snapshot of an honest sender.
func TestSameIDOtherHeader(t *testing.T) {
	x := source(t, 4, 12, 20*chunk)
	s := open(t, snapshottest.NewDisk())
	forged := x.Header()
	forged.Term++
	r, err := s.Accept(forged)
	must(t, err)
	must(t, errors.Join(feedChunks(r, x, 7), r.Close()))
	r, err = s.Accept(x.Header())
	if err != nil || r.Offset() != 0 {
		t.Fatalf("resumes at %d: %v", r.Offset(), err)
	}
	if _, err := finish(r, x); err != nil {
		t.Error(err)
	}
}

// flipped is the next chunk of x with a flipped bit.
func flipped(t *testing.T, x *snapshotstream.Snapshot, offset uint64) []byte {
	t.Helper()
	record, err := x.Chunk(nil, offset)
	must(t, err)
	record[len(record)/2] ^= 8
	return record
}

// Two corrupt transfers of the same snapshot quarantine it with a typed error, and do not affect
// another snapshot.
func TestTwoCorruptTransfersQuarantine(t *testing.T) {
	s, disk := newStore(t)
	x := source(t, 4, 12, 20*chunk)
	for attempt := range 2 {
		r, err := s.Accept(x.Header())
		must(t, err)
		must(t, feedChunks(r, x, 3))
		err = r.Chunk(flipped(t, x, r.Offset()))
		var out *snapshotstream.QuarantinedError
		if !errors.Is(err, snapshotstream.ErrCorrupt) || errors.As(err, &out) != (attempt == 1) {
			t.Errorf("strike %d: %v", attempt, err)
		}
		if err := r.Close(); err != nil && attempt == 0 {
			t.Error(err)
		}
	}

	var out *snapshotstream.QuarantinedError
	_, err := s.Accept(x.Header())
	if !errors.As(err, &out) || out.Header.ID != x.Header().ID || !errors.Is(err, snapshotstream.ErrCorrupt) {
		t.Errorf("offered again: %v", err)
	}
	if paths := disk.Paths(); len(paths) != 0 {
		t.Errorf("it left %v", paths)
	}

	if _, err := receive(s, source(t, 4, 13, 20*chunk)); err != nil {
		t.Errorf("another one: %v", err)
	}
	if _, err := open(t, snapshottest.NewDisk()).Accept(x.Header()); err != nil {
		t.Errorf("after a restart: %v", err)
	}
}

// A leader with no other snapshot to offer is not refused for ever: the group may wait for this
// very node, and only a restart would help.
func TestQuarantineIsNotForEver(t *testing.T) {
	s := open(t, snapshottest.NewDisk())
	x := source(t, 4, 12, 20*chunk)
	damaged, refused := 0, 0
	for range 200 {
		r, err := s.Accept(x.Header())
		if _, ok := errors.AsType[*snapshotstream.QuarantinedError](err); ok {
			refused++
			continue
		}
		must(t, err)
		damaged++
		if err := r.Chunk(flipped(t, x, 0)); !errors.Is(err, snapshotstream.ErrCorrupt) {
			t.Error(err)
		}
		_ = r.Close()
	}

	if damaged < 5 || refused < 10*damaged {
		t.Errorf("taken %d times and refused %d times", damaged, refused)
	}
	for range 100 {
		if _, err := receive(s, x); err == nil {
			return
		}
	}
	t.Error("a snapshot that comes well at last is never taken")
}

// One success resets the count of corrupt transfers.
func TestSuccessClearsTheCorruptionCount(t *testing.T) {
	s := open(t, snapshottest.NewDisk())
	x := source(t, 4, 12, 20*chunk)
	sendCorrupt := func() {
		t.Helper()
		r, err := s.Accept(x.Header())
		must(t, err)
		var out *snapshotstream.QuarantinedError
		err = r.Chunk(flipped(t, x, r.Offset()))
		if !errors.Is(err, snapshotstream.ErrCorrupt) || errors.As(err, &out) {
			t.Errorf("a first strike: %v", err)
		}
		testenv.NoError(t, r.Close())
	}
	sendCorrupt()
	h, err := receive(s, x)
	must(t, err)
	must(t, s.SetAside(h)) // so that it can come again
	sendCorrupt()
	if _, err := receive(s, x); err != nil {
		t.Error(err)
	}
}

// The oldest corruption records are forgotten, so that a hostile sender cannot fill memory
// with ids.
func TestCorruptionRecordsAreBounded(t *testing.T) {
	s := open(t, snapshottest.NewDisk())
	for i := range wire.Index(40) {
		x := source(t, 4, 10+i, chunk)
		r, err := s.Accept(x.Header())
		must(t, err)
		_ = r.Chunk(flipped(t, x, 0))
		_ = r.Close()
	}
	if n := s.CorruptionRecords(4); n != 16 {
		t.Errorf("%d snapshots are remembered", n)
	}
}

// Each chunk matches its checksum, but the body does not match the header's id, as with a hostile
// or buggy sender. Nothing is installed.
func TestWholeIsVerified(t *testing.T) {
	s, disk := newStore(t)
	x := source(t, 4, 12, 3*chunk)
	r, err := s.Accept(x.Header())
	must(t, err)
	must(t, feedChunks(r, x, 1))
	record := flipped(t, x, r.Offset())
	table := crc32.MakeTable(crc32.Castagnoli)
	binary.BigEndian.PutUint32(record[12:], crc32.Update(crc32.Checksum(record[:12], table), table, record[16:]))
	must(t, r.Chunk(record))
	if _, err := finish(r, x); !errors.Is(err, snapshotstream.ErrCorrupt) {
		t.Errorf("finished with %v", err)
	}

	if paths := disk.Paths(); len(paths) != 0 || len(s.List(4)) != 0 {
		t.Errorf("held %v, files %v", s.List(4), paths)
	}
	if _, err := receive(s, x); err != nil {
		t.Errorf("an honest sender after it: %v", err)
	}
}

// Corruption between the arrival of a chunk and the final check is the disk's fault. It is
// detected, and the transfer resumes at that chunk.
func TestCorruptionBeforeFinish(t *testing.T) {
	s, disk := newStore(t)
	x := source(t, 4, 12, 6*chunk)
	r, err := s.Accept(x.Header())
	must(t, err)
	must(t, feedChunks(r, x, 6))
	part := "/recv/4-" + x.Header().ID.String() + ".part"
	must(t, disk.Flip(part, 8*(disk.Size(part)-3*(chunk+16)+200)))
	if _, err := finish(r, x); !errors.Is(err, snapshotstream.ErrCorrupt) {
		t.Errorf("finished with %v", err)
	}

	r, err = s.Accept(x.Header())
	if err != nil || r.Offset() != 3*chunk {
		t.Fatalf("resumes at %d: %v", r.Offset(), err)
	}
	if _, err := finish(r, x); err != nil {
		t.Error(err)
	}
}

func TestChunksOutOfPlace(t *testing.T) {
	x := source(t, 4, 12, 3*chunk+5)
	third, err := x.Chunk(nil, 2*chunk)
	must(t, err)
	last, err := x.Chunk(nil, 3*chunk)
	must(t, err)
	for name, record := range map[string][]byte{
		"a later one":  third,
		"the last one": last,
		"nothing":      nil,
		"a lead":       third[:16],
		"too long":     append(slices.Clone(third), 0),
	} {
		s := open(t, snapshottest.NewDisk())
		r, err := s.Accept(x.Header())
		must(t, err)
		if err := r.Chunk(record); !errors.Is(err, snapshotstream.ErrCorrupt) || r.Offset() != 0 {
			t.Errorf("%s: %v", name, err)
		}
		if _, err := r.Finish(nil); !errors.Is(err, snapshotstream.ErrIncomplete) {
			t.Errorf("%s: finished with %v", name, err)
		}
		must(t, feedChunks(r, x, 9))
		if _, err := r.Finish(make([]byte, 48)); !errors.Is(err, snapshotstream.ErrCorrupt) {
			t.Errorf("%s: no trailer: %v", name, err)
		}
	}
}

func TestNoSpaceToReceive(t *testing.T) {
	x := source(t, 4, 12, 200*chunk)
	s, disk := newStore(t)
	disk.Limit(200 * chunk) // not enough for prefix and trailer
	var low *fileutil.LowSpaceError
	if _, err := s.Accept(x.Header()); !errors.As(err, &low) || len(disk.Paths()) != 0 {
		t.Errorf("no space: %v, files %v", err, disk.Paths())
	}

	disk.Limit(1 << 30)
	r, err := s.Accept(x.Header())
	must(t, err)
	must(t, feedChunks(r, x, 30))
	disk.Limit(40 * (chunk + 16)) // others fill the disk meanwhile
	if err := feedChunks(r, x, 20); !errors.As(err, &low) {
		t.Errorf("disk fills meanwhile: %v", err)
	}

	got := r.Offset()
	if err := r.Close(); err != nil || got < 30*chunk {
		t.Errorf("at %d: %v", got, err)
	}
	if _, err := s.Accept(x.Header()); !errors.As(err, &low) {
		t.Errorf("still no space: %v", err)
	}

	disk.Limit(1 << 30)
	r, err = s.Accept(x.Header())
	if err != nil || r.Offset() != got {
		t.Fatalf("space again: resumes at %d, not %d: %v", r.Offset(), got, err)
	}

	disk.Limit(occupied(disk))
	if err := feedChunks(r, x, 1); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("full at once: %v", err)
	}

	disk.Limit(1 << 30)
	if _, err := finish(r, x); err != nil {
		t.Error(err)
	}
}

// occupied is what is on the disk: a limit that leaves nothing.
func occupied(disk *snapshottest.Disk) int64 {
	var sum int64
	for _, path := range disk.Paths() {
		sum += int64(disk.Size(path))
	}
	return sum
}
