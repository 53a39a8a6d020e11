package snapshotstream_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// All operations run concurrently on the snapshots of two groups. Every readable snapshot is
// intact, only documented errors occur, and the directory is clean at the end.
func TestAllAtOnce(t *testing.T) {
	s, disk := newStore(t)
	size := func(i wire.Index) int { return int(i) * 100 }
	sources := map[wire.Index]*snapshotstream.Snapshot{}
	for i := wire.Index(10); i < 40; i++ {
		sources[i] = source(t, 4, i, size(i))
	}

	expected := []error{
		snapshotstream.ErrHeld, snapshotstream.ErrOvertaken, snapshotstream.ErrBusy,
		snapshotstream.ErrTakenOver, snapshotstream.ErrNotHeld,
	}
	var all sync.WaitGroup
	errs := make(chan error, 1000)
	for worker := range 6 {
		all.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(worker), 4))
			for range 60 {
				i := 10 + wire.Index(rng.IntN(30))
				var err error
				switch what := rng.IntN(20); {
				case what == 0 && worker == 0:
					err = s.Drop(4)
				case what < 6:
					_, err = tryMake(s, 4, i, bodyOf(i, size(i)))
				case what < 14:
					_, err = receive(s, sources[i])
				default:
					if h, ok := s.Newest(4); ok {
						_, err = read(s, h)
					}
				}

				for _, e := range expected {
					if errors.Is(err, e) {
						err = nil
					}
				}
				if err != nil {
					errs <- fmt.Errorf("worker %d at %d: %w", worker, i, err)
				}
			}
		})
	}

	all.Wait()
	close(errs)
	for err := range errs {
		t.Error(err)
	}
	testenv.NoError(t, checkStore(s, disk, 4, size))
	restarted := disk.Restart(snapshottest.All)
	testenv.NoError(t, checkStore(open(t, restarted), restarted, 4, size))
}
