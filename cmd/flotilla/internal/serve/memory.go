package serve

import (
	"context"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/textutil"
	"flotilla/internal/util/ticks"
)

const (
	// minMemory leaves a keyspace room for one request of the largest size.
	minMemory = 128 << 20
	// heapPercent of a node's memory is for Go. The rest is for the program's code, the kernel's buffers, and the time that the
	// collector needs to catch up.
	heapPercent = 80
)

// nodeMemory is the memory that a node may use, and where that figure comes from.
type nodeMemory struct {
	bytes  int64
	origin string
}

func readMemory(s *cmdline.Settings) (m nodeMemory) {
	if s.Text("memory") == "auto" {
		m.bytes, m.origin = runtimeutil.Memory()
		return m
	}
	x := s.Find("memory")
	bytes, ok := textutil.ParseSize(x.Value)
	if !ok || bytes < minMemory {
		s.Fault(x, "%q is neither auto nor a size of at least %s (like 512MiB, 4GiB or 2GB)", x.Value, textutil.FormatSize(minMemory))
	}
	return nodeMemory{bytes, "--memory"}
}

// limitHeap sets Go's memory limit until restore is called, unless GOMEMLIMIT has set it.
func (m nodeMemory) limitHeap(log *slog.Logger) (restore func()) {
	log.Info("memory", "limit", textutil.FormatSize(m.bytes>>20<<20), "from", m.origin)
	if m.bytes < minMemory {
		log.Warn("this is too little memory for the largest requests of a keyspace", "least", textutil.FormatSize(minMemory))
	}
	before := debug.SetMemoryLimit(-1)
	if before == math.MaxInt64 {
		debug.SetMemoryLimit(m.bytes / 100 * heapPercent)
	}
	return func() { debug.SetMemoryLimit(before) }
}

// The process is at rest after restLooks looks in a row that each found less than restBytes newly allocated.
const (
	memoryLook = time.Second
	restLooks  = 2
	restBytes  = 1 << 20
	// minGarbage is the least allocation that is worth a collection.
	minGarbage = 16 << 20
	// againLooks is the number of looks after which memory is returned a second time. By then resting groups have dropped their
	// recent writes. That frees memory but allocates too little to cause a return by itself.
	againLooks = 100
)

// tendHeap gives the heap room while the process is busy, and gives unused memory to the system whenever it comes to rest, until ctx
// ends. By itself the runtime keeps twice the live heap. The library does not do this, because the heap belongs to its caller.
func (m nodeMemory) tendHeap(ctx context.Context) {
	percent, chosen := usualPercent, os.Getenv("GOGC") != ""
	heap := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	var watch restWatch
	for ticks.Sleep(ctx, memoryLook) == nil {
		metrics.Read(heap)
		allocated, live := heap[0].Value.Uint64(), heap[1].Value.Uint64()
		if next := m.gcPercent(allocated-watch.looked, live); next != percent && !chosen {
			percent = next
			debug.SetGCPercent(percent)
		}
		if watch.due(allocated, live) {
			runtime.GC() // a sync.Pool keeps its contents through one collection
			debug.FreeOSMemory()
		}
	}
}

const (
	// usualPercent is Go's default for GOGC. maxPercent bounds the garbage if the live heap leaps between two looks.
	usualPercent = 100
	maxPercent   = 400
	// A busy process may have maxGarbage between two collections, or a garbagePart of its memory if that is less.
	maxGarbage  = 128 << 20
	garbagePart = 16
	// looksPerCollection is the target interval between collections. A process that collects less often keeps usualPercent.
	looksPerCollection = 3
)

// gcPercent returns GOGC for a process that has allocated so many bytes since the last look. A node's data is in files, so its live
// heap is small, and under load the runtime would collect many times a second. This aims at one collection in looksPerCollection.
// Go's memory limit holds regardless. The steps are coarse, because each change stops all goroutines.
func (m nodeMemory) gcPercent(allocated, live uint64) int {
	garbage := min(looksPerCollection*allocated, maxGarbage, uint64(m.bytes/garbagePart))
	return int(min(max(garbage/max(live, 1), 1)*usualPercent, maxPercent))
}

// restWatch decides when to return memory.
type restWatch struct {
	looked, returned uint64 // bytes ever allocated, as of the last look and the last return
	quiet            int    // looks in a row
	looks, again     int    // all looks so far, and the one from which the second return is due, or 0
}

// due takes one look at the heap, and reports whether memory should be returned now. A collection costs in proportion to the live
// heap, so it is worth it only once half the size of that heap has been allocated since the last one.
func (w *restWatch) due(allocated, live uint64) bool {
	if w.quiet++; allocated-w.looked >= restBytes {
		w.quiet = 0
	}
	w.looked = allocated
	w.looks++
	switch {
	case w.quiet < restLooks:
		return false
	case allocated-w.returned >= max(minGarbage, live/2):
		w.again = w.looks + againLooks
	case w.again != 0 && w.looks >= w.again:
		w.again = 0
	default:
		return false
	}
	w.returned = allocated
	return true
}
