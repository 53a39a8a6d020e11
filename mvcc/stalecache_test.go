package mvcc_test

import (
	"os"
	"testing"

	"flotilla/mvcc"
)

// While a flush waits for the disk, puts read the leaves that it has just replaced.
func TestPutsDuringAFlushLeaveNoOldLeavesInTheCache(t *testing.T) {
	const keys = 4000
	r := start(t, mvcc.Options{})
	putEveryOther := func(first int) {
		var batch [][]byte
		for key := first % 2; key < keys; key += 2 {
			batch = append(batch, put(key, 10))
		}
		r.apply(batch...)
	}
	putEveryOther(0)
	putEveryOther(1)
	must(t, r.Flush())
	putEveryOther(0)
	index := r.store.CachedBytes()

	var duringFlush func()
	r.store.ReplaceSyncs(func(*os.File) error {
		if duringFlush != nil {
			duringFlush()
			duringFlush = nil
		}
		return nil
	}, func(string) error { return nil })
	for flush := 1; flush <= 5; flush++ {
		duringFlush = func() { putEveryOther(flush) }
		must(t, r.Flush())
		if duringFlush != nil {
			t.Fatal("the flush has not synced")
		}
		if cached := r.store.CachedBytes(); cached > index+index/2 {
			t.Errorf("after flush %d the cache has %d bytes, for an index of %d", flush, cached, index)
		}
	}
}
