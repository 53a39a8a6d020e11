//go:build integration

package mvcc_test

import (
	"math/rand/v2"
	"os"
	"testing"

	"flotilla/mvcc"
)

// The tests here divide the flushes and the numbers of keys by flushScale, which leaves the bytes
// per put as they are.
const flushScale, scaledFlush = 128, 8 << 20 / flushScale

// putFlushes puts new keys until there are that many and a flush has ended. It returns the most
// puts and bytes that waited for one.
func (r *replica) putFlushes(keys, size int, next func() int) (puts, bytes int) {
	for flushed := false; !flushed || int(r.index) < keys; flushed = r.Applied() == r.index {
		var batch [10][]byte
		for i := range batch {
			batch[i] = put(string(objectKey(next())), size)
		}
		r.apply(batch[:]...)
		puts, bytes = max(puts, int(r.index-r.Applied())), max(bytes, r.store.Load()[2])
		r.tick(1)
	}
	return puts, bytes
}

func scatteredKeys() func() int {
	rng := rand.New(rand.NewPCG(1, 2))
	return func() int { return rng.IntN(1e8) }
}

func TestScatteredPutsWriteLittleAtAnySize(t *testing.T) {
	r, next := start(t, mvcc.Options{FlushBytes: scaledFlush}), scatteredKeys()
	var flushed int64
	sizes := map[*os.File]int64{}
	r.store.ReplaceSyncs(func(f *os.File) error {
		info, err := f.Stat()
		must(t, err)
		if current, err := os.Stat(r.path()); err == nil && os.SameFile(info, current) {
			flushed += info.Size() - sizes[f]
		}
		sizes[f] = info.Size()
		return nil
	}, func(string) error { return nil })
	for _, c := range []struct{ keys, maxBytes int }{{150_000, 1100}, {1_500_000, 1250}, {5_000_000, 1750}} {
		r.putFlushes(c.keys/flushScale*85/100, 256, next)
		index, live := r.index, r.Live()
		flushed = 0
		r.putFlushes(c.keys/flushScale*115/100, 256, next)
		// some rewrite will copy a byte for each of these, at most
		garbage := flushed - (r.Live() - live)
		each := int(flushed+garbage) / int(r.index-index)
		t.Logf("%d keys: %d bytes", c.keys, each)
		if each > c.maxBytes {
			t.Errorf("want at most %d bytes for a put", c.maxBytes)
		}
	}
}

func TestChangesThatWaitForAFlushAreBounded(t *testing.T) {
	var last int
	for name, c := range map[string]struct {
		next          func() int
		size, flushes int
		squeezed      bool
		maxDirty      int64
	}{
		"scattered keys": {next: scatteredKeys(), size: 600, flushes: 6},
		"empty values":   {next: scatteredKeys(), flushes: 6},
		"rising keys": {next: func() int {
			last++
			return last
		}, size: 256, flushes: 1},
		"full disk":     {next: scatteredKeys(), size: 256, flushes: 1, squeezed: true},
		"little memory": {next: scatteredKeys(), size: 256, flushes: 2, maxDirty: 4 * scaledFlush},
	} {
		r := start(t, mvcc.Options{FlushBytes: scaledFlush, MaxDirtyBytes: c.maxDirty})
		r.store.Squeeze(c.squeezed)
		puts, bytes := r.putFlushes(1_200_000/flushScale, c.size, c.next)
		if puts > 135_000/flushScale || bytes > c.flushes*scaledFlush*9/8 {
			t.Errorf("%s: %d puts and %d bytes waited, with flushes of %d", name, puts, bytes, scaledFlush)
		}
	}
}

func TestApplyingTheLogAgainWaitsForNoFlush(t *testing.T) {
	r, next := start(t, mvcc.Options{FlushBytes: scaledFlush}), scatteredKeys()
	puts, _ := r.putFlushes(1_200_000/flushScale, 256, next)
	r.crash()
	stored := r.Applied()
	for range puts {
		r.apply(put(string(objectKey(next())), 256))
	}
	if r.Applied() != stored {
		t.Errorf("Apply has flushed within %d puts", puts)
	}
}
