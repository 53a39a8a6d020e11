package tree

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func hotPool() *Pool { return &Pool{MaxCached: 256 << 10, Hot: func([]byte) bool { return true }} }

func withKeys(t *testing.T, v Version, keys int) Version {
	var b Batch
	for i := range keys {
		b.Add(fmt.Appendf(nil, "%06d", i), make([]byte, 100))
	}
	v, err := v.Merge(b.Entries)
	must(t, err)
	return v
}

func fileWithKeys(t *testing.T, p *Pool, keys int) Version {
	v, err := p.Create(filepath.Join(t.TempDir(), "f"))
	must(t, err)
	return withKeys(t, v, keys)
}

func readAll(v Version) error {
	r := Reader{Stored: v}
	r.Scan(nil, []byte{0xff}, func(_, _ []byte) bool { return true })
	return r.Err
}

func TestAMergeLeavesItsNodesInTheCache(t *testing.T) {
	p := hotPool()
	v := fileWithKeys(t, p, 300)
	defer v.File.Release()
	before := p.cached.Load()
	v = withKeys(t, v, 300)
	if p.cached.Load() != before {
		t.Errorf("the same content has grown the cache from %d to %d bytes", before, p.cached.Load())
	}
	must(t, v.File.fd.Truncate(0))
	must(t, readAll(v))
}

func TestTheCacheIsBoundedFairAndReleased(t *testing.T) {
	p := hotPool()
	small, large := fileWithKeys(t, p, 300), fileWithKeys(t, p, 20_000)
	before := len(small.File.cache.nodes)
	if !large.File.CacheHasSpace() {
		t.Error("writing the large file has filled the cache")
	}

	must(t, readAll(large))
	if all, kept := p.cached.Load(), len(small.File.cache.nodes); all > p.MaxCached || kept != before {
		t.Errorf("%d bytes are cached, and the small file keeps %d of %d nodes", all, kept, before)
	}

	small.File.Release()
	small.File.CloseIfIdle()
	large.File.Retire()
	large.File.Release()
	if p.cached.Load() != 0 || len(p.caches) != 0 {
		t.Errorf("%d bytes are left in %d caches", p.cached.Load(), len(p.caches))
	}
}

// Each file has a reader of its first version, while its writer merges, reverts and so uses the
// same offsets again.
func TestFilesThatShareACacheReadWhatWasWritten(t *testing.T) {
	p := hotPool()
	p.MaxCached, p.Sync = 64<<10, func(*os.File) error { return nil }
	expect := func(v Version, key, want []byte) {
		r := Reader{Stored: v}
		if got := r.Get(key); !bytes.Equal(got, want) {
			t.Errorf("key %s is %q, %v; want %q", key, got, r.Err, want)
		}
	}
	var all sync.WaitGroup
	for range 6 {
		first := fileWithKeys(t, p, 120)
		must(t, first.Commit(nil))
		must(t, first.File.Hold())
		first.File.Retire()
		all.Go(func() {
			defer first.File.Release()
			for i := range 1000 {
				expect(first, fmt.Appendf(nil, "%06d", i*37%120), make([]byte, 100))
			}
		})
		all.Go(func() {
			defer first.File.Release()
			for i := range 100 {
				e := Entry{fmt.Appendf(nil, "%06d", i), fmt.Appendf(nil, "%100d", i)}
				next, err := first.Merge([]Entry{e})
				testenv.NoError(t, err)
				expect(next, e.Key, e.Value)
				first.File.Revert()
			}
		})
	}

	all.Wait()
	if p.cached.Load() != 0 || len(p.caches) != 0 {
		t.Errorf("%d bytes are left in %d caches", p.cached.Load(), len(p.caches))
	}
}
