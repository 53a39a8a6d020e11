package mvcc_test

import (
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
)

// readCounter is a replica whose records are scattered over its file, and which counts its reads
// of that.
type readCounter struct {
	*replica
	reads int
}

const (
	listedKeys, listedValue = 3000, 1000
	// listedMemory makes the cache hold 600 leaves, which is less than half of the file.
	listedMemory = 32 << 20
)

func withScatteredRecords(t *testing.T, memory int64) *readCounter {
	r := &readCounter{replica: start(t, mvcc.Options{Memory: memory, FlushBytes: 8 << 20})}
	var batch [][]byte
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(listedKeys) {
		batch = append(batch, put(string(objectKey(i)), listedValue))
	}
	r.apply(batch...)
	must(t, r.Flush())
	r.make(1).Attach(func() func() {
		r.reads++
		return func() {}
	})
	return r
}

// cost returns how often read has read the file, and how many leaves of two records it has added to
// the cache.
func (r *readCounter) cost(read func()) (reads, leaves int) {
	readsBefore, cachedBefore := r.reads, r.store.CachedBytes()
	read()
	return r.reads - readsBefore, int(r.store.CachedBytes()-cachedBefore) / (2 * listedValue)
}

func TestAListOfALargeFileIsCachedWhenItIsRepeated(t *testing.T) {
	const keys = 30
	r := withScatteredRecords(t, listedMemory)
	var first int
	list := func() { r.listKeys(first, first+keys) }
	r.listKeys(2000, 2000+10*keys) // caches the branches
	if reads, leaves := r.cost(list); reads > keys+5 || leaves > 5 {
		t.Errorf("the first list has read %d nodes and cached %d leaves", reads, leaves)
	}

	allocations := testing.AllocsPerRun(5, func() {
		first += keys
		list()
	})
	if allocations > keys {
		t.Errorf("a first list of %d keys allocates %.0f times", keys, allocations)
	}

	for range 3 { // a few keys are forgotten before their next use
		list()
	}
	if reads, _ := r.cost(list); reads > 1 {
		t.Errorf("a repeated list reads %d nodes", reads)
	}
}

func TestAListOfASmallFileIsCachedAtOnce(t *testing.T) {
	r := withScatteredRecords(t, 0)
	list := func() { r.listInPages(listedKeys, 100) }
	first, _ := r.cost(list)
	if again, _ := r.cost(list); first > listedKeys*6/10 || again > 0 {
		t.Errorf("%d keys took %d reads, and then %d", listedKeys, first, again)
	}
}

func TestLongListsUseFreeSpaceButPushNothingOut(t *testing.T) {
	r := withScatteredRecords(t, listedMemory)
	all, hot := func() { r.listInPages(listedKeys, 100) }, func() { r.listKeys(0, 30) }
	for range 4 {
		hot()
	}
	all()
	for range 2 {
		if reads, _ := r.cost(all); reads > listedKeys*7/10 {
			t.Errorf("a repeated list of %d keys reads %d nodes", listedKeys, reads)
		}
	}
	if reads, _ := r.cost(hot); reads > 5 {
		t.Errorf("%d nodes of a frequent list were pushed out", reads)
	}
}

// A large value needs its response, but no new buffer for its leaf.
func TestReadsOfLargeValuesShareABuffer(t *testing.T) {
	const size, reads = 1 << 20, 40
	r := start(t, mvcc.Options{})
	for i := range 4 {
		r.apply(put(string(objectKey(i)), size))
	}

	must(t, r.Flush())
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would free the buffer
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range reads {
		r.listKeys(2, 3)
	}

	runtime.ReadMemStats(&after)
	// Under the race detector, a sync.Pool drops buffers at random.
	if copies := float64(after.TotalAlloc-before.TotalAlloc) / size / reads; copies > 1.5 && !testenv.Race() {
		t.Errorf("a read allocates %.2f times its value", copies)
	}
}
