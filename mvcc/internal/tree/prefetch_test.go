package tree

import (
	"fmt"
	"testing"
)

// Prefetch must name the bytes that the lookup then reads, and none if that reads nothing.
func TestPrefetchNamesTheLeafThatALookupReads(t *testing.T) {
	v := fileWithKeys(t, &Pool{MaxCached: 1 << 20}, 20_000)
	defer v.File.Release()
	for i := 0; i < 20_000; i += 997 {
		key := fmt.Appendf(nil, "%06d", i)
		r := Reader{Stored: v}
		r.Prefetch(key)
		if r.GetUncached(key) == nil {
			t.Fatalf("%s is missing: %v", key, r.Err)
		}
		if read := r.buffer.segment; read.offset != r.prefetched.offset || len(read.data) != int(r.prefetched.size) {
			t.Errorf("%s: prefetched %+v, and read %d bytes at %d", key, r.prefetched, len(read.data), read.offset)
		}
	}

	cached, changed := []byte("000100"), []byte("010000")
	r := Reader{Stored: v}
	r.Get(cached)
	r.Recent.Set(changed, []byte("new"))
	for _, key := range [][]byte{cached, changed} {
		r.Prefetch(key)
		if r.prefetched != (ref{}) {
			t.Errorf("%s is in memory, and %+v was prefetched", key, r.prefetched)
		}
	}
}
