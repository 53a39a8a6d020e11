package mvcc_test

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
)

// The tests here run on simulated time, in which only syncs and pauses take any. A batch is a
// hundredth of the least memory for changes.
const pacedFlush, pacedValue, pacedLimit = 64 << 10, 2400, 11 * pacedFlush

func syncWith(r *replica, sync func()) {
	r.store.ReplaceSyncs(func(*os.File) error {
		sync()
		return nil
	}, func(string) error { return nil })
}

// pacedPut returns how long a put was held up.
func (r *replica) pacedPut(key int) (time.Duration, error) {
	began := time.Now()
	r.Pace()
	_, err := r.try(put(key, pacedValue))
	return time.Since(began), err
}

func TestASlowFileSlowsWritesDownEvenly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		r := start(t, mvcc.Options{FlushBytes: pacedFlush, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		const syncTime, puts = 700 * time.Millisecond, 2000
		syncWith(r, func() { time.Sleep(syncTime) })
		var ended atomic.Bool
		var ticker sync.WaitGroup
		ticker.Go(func() {
			for ; !ended.Load(); time.Sleep(time.Second / mvcc.TicksPerSecond) {
				r.store.Tick()
			}
		})
		rng, began := rand.New(rand.NewPCG(1, 2)), time.Now()
		var slowest time.Duration
		var dirty int
		for i := range puts {
			took, err := r.pacedPut(rng.IntN(100))
			testenv.NoError(t, err)
			if i%100 == 99 {
				r.Pace()
				r.apply(compact(r.Summary().Revision))
			}
			slowest, dirty = max(slowest, took), max(dirty, int(r.store.DirtyBytes()))
			time.Sleep(10 * time.Millisecond)
		}

		took, file := time.Since(began), r.Live()
		ended.Store(true)
		ticker.Wait()
		time.Sleep(time.Minute) // for maintenance that Pace has started
		t.Logf("%v in all, %v of pauses, the slowest %v; %d bytes in memory, %d in the file",
			took, r.store.Paused(), slowest, dirty, file)
		if slowest > 200*time.Millisecond || dirty > pacedLimit || file > puts*pacedValue/2 ||
			r.store.Paused() < took/2 {
			t.Error("a put has waited too long, the changes or the history have piled up, or the disk was not the limit")
		}
		if n := strings.Count(log.String(), "writes are slowed down"); n == 0 || n > 1+int(took/time.Minute) {
			t.Errorf("%d warnings in %v:\n%s", n, took, &log)
		}
	})
}

func TestWritesThatTheFileKeepsUpWithAreNotPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := start(t, mvcc.Options{FlushBytes: pacedFlush})
		syncWith(r, func() { time.Sleep(20 * time.Millisecond) })
		for i := range 300 { // no Tick comes, as if it were busy with another keyspace
			if took, err := r.pacedPut(i); took > 0 || err != nil {
				t.Errorf("put %d has taken %v: %v", i, took, err)
			}
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		if r.Applied() < 200 {
			t.Errorf("only %d puts are in the file", r.Applied())
		}
	})
}

func TestAHungFileStopsWritesUntilItGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		r := start(t, mvcc.Options{FlushBytes: pacedFlush, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		disk := make(chan struct{})
		syncWith(r, func() { <-disk })
		var writer sync.WaitGroup
		writer.Go(func() {
			for i := range 150 {
				_, err := r.pacedPut(i)
				testenv.NoError(t, err)
			}
		})
		time.Sleep(20 * time.Second)
		before := r.Progress().Load()
		time.Sleep(5 * time.Second)
		if dirty := r.store.DirtyBytes(); r.Progress().Load() != before || dirty > 5*pacedFlush {
			t.Errorf("the engine would not find the replica stuck, or %d bytes are too many", dirty)
		}

		close(disk)
		writer.Wait()
		synctest.Wait()
		if !strings.Contains(log.String(), "for_flush=1") {
			t.Errorf("the log does not name the cause: %s", &log)
		}
	})
}

func TestPaceLeavesAFullDiskToApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tries atomic.Int32
		r := start(t, mvcc.Options{FlushBytes: pacedFlush, FreeSpace: func(string) (int64, error) {
			tries.Add(1)
			return 0, nil
		}})
		var err error
		for i := 0; err == nil && i < 200; i++ {
			_, err = r.pacedPut(i)
			synctest.Wait()
		}
		if !errors.Is(err, flotilla.ErrNoSpace) || tries.Load() > 2 || r.store.Paused() > time.Millisecond {
			t.Errorf("%v after %d tries and %v of pauses", err, tries.Load(), r.store.Paused())
		}
	})
}
