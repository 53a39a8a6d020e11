//go:build integration

package snapshotstream_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"flotilla/raft/wire"
	"flotilla/snapshotstream/snapshottest"
)

// The checkpoint or the part is truncated at any byte, or has any bit flipped. The transfer then
// resumes after the intact chunks or starts over, and ends with the right snapshot.
func TestGarbledLeftovers(t *testing.T) {
	x := source(t, 4, 12, 5*chunk)
	before := func() (*snapshottest.Disk, string, string) {
		disk := snapshottest.NewDisk()
		r, err := open(t, disk).Accept(x.Header())
		must(t, err)
		must(t, errors.Join(feedChunks(r, x, 3), r.Close()))
		stem := "/recv/4-" + x.Header().ID.String()
		return disk, stem + ".mark", stem + ".part"
	}
	resumes := func(what string, disk *snapshottest.Disk, minOffset uint64) {
		t.Helper()
		s := open(t, disk)
		r, err := s.Accept(x.Header())
		if err != nil || r.Offset() < minOffset || r.Offset() > 3*chunk {
			t.Fatalf("%s: resumes at %d: %v", what, r.Offset(), err)
		}
		if _, err := finish(r, x); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		if err := checkStore(s, disk, 4, func(wire.Index) int { return 5 * chunk }); err != nil {
			t.Fatalf("%s: %v", what, err)
		}
	}
	_, checkpoint, part := before()
	disk, _, _ := before()
	size := disk.Size(checkpoint)
	for bit := range 8 * size {
		disk, _, _ := before()
		must(t, disk.Flip(checkpoint, bit))
		// the other slot is one older, and scanning finds the rest
		resumes(fmt.Sprintf("bit %d of the checkpoint", bit), disk, 3*chunk)
	}

	for n := range size {
		disk, _, _ := before()
		must(t, disk.Truncate(checkpoint, n))
		resumes(fmt.Sprintf("checkpoint of %d bytes", n), disk, 0)
	}

	size = disk.Size(part)
	rng := rand.New(rand.NewPCG(6, 7))
	for range 500 {
		disk, _, _ := before()
		must(t, errors.Join(disk.Truncate(part, rng.IntN(size+1))))
		resumes("a part that was cut", disk, 0)
		disk, _, _ = before()
		must(t, disk.Flip(part, rng.IntN(8*size)))
		resumes("a part with a flipped bit", disk, 0)
	}
}
