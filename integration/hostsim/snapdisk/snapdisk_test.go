package snapdisk

import (
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

var must = testenv.Must

// However the newest snapshot is corrupted, a start skips it and uses the one before.
func TestCorruptSnapshotIsSkipped(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 1))
		d := New()
		opened(t, d)
		for i := range wire.Index(3) {
			must(t, save(d, 10*(i+1)))
		}

		must(t, d.Corrupt(4, 1, rng.IntN))
		d.Crash(snapshottest.None)
		opened(t, d)
		for _, at := range d.Indexes(4) {
			err := d.Load(4, at, func(r io.Reader) error {
				_, err := io.ReadAll(r)
				return err
			})
			if (err == nil) != (at < 30) || err != nil && !errors.Is(err, snapshotstream.ErrCorrupt) {
				t.Errorf("seed %d: load %d: %v", seed, at, err)
			}
		}
		// snapshot 10 may have come back: its removal is not synced
		if got := d.Indexes(4); got[0] != 20 {
			t.Errorf("seed %d: held %v", seed, got)
		}
	}
}

// A power cut during a Save leaves the old snapshot or the new one, and Written has reported
// whichever is left.
func TestPowerCutDuringSave(t *testing.T) {
	kept, lost := 0, 0
	for n := range 20 {
		d := New()
		opened(t, d)
		var written []wire.Index
		d.Written = func(_ wire.GroupID, s wire.Snapshot, _ []byte) { written = append(written, s.Index) }
		must(t, save(d, 10))
		d.CutAfter(n)
		err := save(d, 20)
		d.Crash(snapshottest.Torn(rand.New(rand.NewPCG(uint64(n), 2))))
		opened(t, d)
		indexes := d.Indexes(4)
		switch {
		case slices.Contains(indexes, 20):
			kept++
		case err == nil:
			t.Errorf("cut after %d: a snapshot that was saved is gone", n)
		default:
			lost++
		}

		for _, at := range indexes {
			if !slices.Contains(written, at) {
				t.Errorf("cut after %d: Written did not report %d", n, at)
			}
		}
	}
	if kept == 0 || lost == 0 {
		t.Errorf("%d kept and %d lost", kept, lost)
	}
}

func opened(t *testing.T, d *Disk) {
	t.Helper()
	must(t, d.Open(func() bool { return false }))
}

func save(d *Disk, at wire.Index) error {
	return d.Save(
		4,
		wire.Snapshot{Index: at, Term: 1, Membership: wire.Membership{Voters: []wire.NodeID{1}}},
		func(w io.Writer) error {
			_, err := w.Write(make([]byte, 3000))
			return err
		},
	)
}
