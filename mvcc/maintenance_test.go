package mvcc_test

import (
	"bytes"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"flotilla/mvcc"
)

func TestSweepKeepsItsPaceInFewCommits(t *testing.T) {
	const perTick, size, ticks = 64 << 10, 1000, 40
	r := start(t, mvcc.Options{FlushBytes: perTick})
	for i := range ticks * perTick / size {
		r.apply(put(i%100, size))
	}

	r.fill(4, 1<<20) // so that no rewrite is due
	r.apply(compact(r.Summary().Revision - 4))
	must(t, r.Flush())
	var tick int
	busy := map[int]bool{}
	r.store.ReplaceSyncs(func(*os.File) error {
		busy[tick] = true
		return nil
	}, func(string) error { return nil })
	var first, last int
	for ; tick < tickUntilIdle && !r.Swept(); tick++ {
		r.tick(1)
		if len(busy) == 0 {
			first = tick + 1
		}
		last = tick
	}
	if took := last - first; took < ticks*3/4 || took > ticks*3/2 || len(busy) > ticks/2 {
		t.Errorf("work for about %d ticks took %d, and %d of them wrote", ticks, took, len(busy))
	}
}

// fillWithGarbage leaves a swept file of which two thirds are garbage, so that a rewrite is due.
func (r *replica) fillWithGarbage(t *testing.T, keys, size int) {
	t.Helper()
	for i := range 3 * keys {
		r.apply(put(i%keys, size))
	}
	r.apply(compact(r.Summary().Revision))
	must(t, r.Flush())
	for !r.Swept() {
		must(t, r.SweepSlice())
	}
}

func TestRewriteDoesNotGatherWhatItCopies(t *testing.T) {
	const keys, size = 6000, 1000
	r := start(t, mvcc.Options{})
	r.fillWithGarbage(t, keys, size)
	var before, after runtime.MemStats
	hasMuchGarbage := r.fileSize()
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&before)
	r.tick(3)
	runtime.ReadMemStats(&after)
	allocated := after.TotalAlloc - before.TotalAlloc
	if r.fileSize() > hasMuchGarbage/2 || allocated > keys*size/2 {
		t.Errorf("the file went from %d to %d bytes, which took %d bytes of memory",
			hasMuchGarbage, r.fileSize(), allocated)
	}
}

// The writer is faster than the maintenance, so each tick has a flush, and each flush much garbage.
func TestFilesStayInProportionUnderScatteredOverwrites(t *testing.T) {
	const keys, size, putsPerTick, ticksPerCompaction = 5000, 300, 50, 25
	r, rng := start(t, mvcc.Options{FlushBytes: 16 << 10}), rand.New(rand.NewPCG(1, 2))
	for i := range keys {
		r.apply(put(i, size))
	}

	var peak float64
	compactAt := r.Summary().Revision
	for tick := range 12 * ticksPerCompaction {
		if tick%ticksPerCompaction == 0 {
			r.apply(compact(compactAt))
			compactAt = r.Summary().Revision
		}
		batch := make([][]byte, putsPerTick)
		for i := range batch {
			batch[i] = put(rng.IntN(keys), size)
		}
		r.apply(batch...)
		r.tick(1)
		peak = max(peak, float64(bytesIn(filepath.Dir(r.path())))/float64(r.Live()))
	}
	// A rewrite begins at up to three times the content, and its copy has garbage too.
	if peak > 5.5 {
		t.Errorf("the files took %.1f times the content", peak)
	}
}

func TestSweepOnAFullDiskWarnsOnce(t *testing.T) {
	var log bytes.Buffer
	free := int64(1 << 40)
	r := start(t, mvcc.Options{
		FlushBytes: 64 << 10,
		Logger:     slog.New(slog.NewTextHandler(&log, nil)),
		FreeSpace:  func(string) (int64, error) { return free, nil },
	})
	for i := range 1000 {
		r.apply(put(i, 1000))
	}

	r.apply(compact(r.Summary().Revision))
	must(t, r.Flush())
	free = 0
	r.tick(60 * mvcc.TicksPerSecond)
	if n := strings.Count(log.String(), "cannot be written"); n != 1 {
		t.Errorf("%d warnings in a minute, want 1", n)
	}

	free = 1 << 40
	r.tick(tickUntilIdle)
	if !r.Swept() {
		t.Error("the sweep does not go on")
	}
}

// The disk has space for the copy, and for much less than a slice on top.
func TestRewriteNeedsSpaceOnlyForItsCopy(t *testing.T) {
	const keys, size, slice, reserve = 110, 10_000, 1 << 20, 48 << 20
	disk := int64(1 << 40)
	r := start(t, mvcc.Options{
		FlushBytes: slice,
		FreeSpace:  func(dir string) (int64, error) { return disk - bytesIn(dir), nil },
	})
	r.fillWithGarbage(t, keys, size)
	hasMuchGarbage := r.fileSize()
	disk = hasMuchGarbage + reserve + keys*size + slice/4
	r.tick(tickUntilIdle)
	if r.fileSize() > hasMuchGarbage/2 {
		t.Errorf("the file went from %d to %d bytes", hasMuchGarbage, r.fileSize())
	}
}

func bytesIn(dir string) (n int64) {
	files, _ := os.ReadDir(dir)
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			n += info.Size()
		}
	}
	return n
}
