package serve

import (
	"context"
	"log/slog"
	"math"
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
	// minMemory is enough for a keyspace to take one request of the largest size.
	minMemory = 128 << 20
	// heapPercent is the percentage of a node's memory that is set as Go's memory limit. The rest
	// is for the program's code, for the kernel's buffers, and for what is allocated while the
	// collector catches up.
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
		s.Invalid(x, "%q is neither auto nor a size of at least %s (like 512MiB, 4GiB or 2GB)",
			x.Value, textutil.FormatSize(minMemory))
	}
	return nodeMemory{bytes: bytes, origin: "--memory"}
}

// limitHeap sets Go's memory limit until restore is called, unless GOMEMLIMIT has set it.
func (m nodeMemory) limitHeap(log *slog.Logger) (restore func()) {
	roundedToMiB := m.bytes >> 20 << 20
	log.Info("memory", "limit", textutil.FormatBinarySize(roundedToMiB), "from", m.origin)
	if m.bytes < minMemory {
		log.Warn("this is too little memory for the largest requests of a keyspace",
			"least", textutil.FormatSize(minMemory))
	}
	// A negative argument only reads the limit. MaxInt64 means that none is set.
	before := debug.SetMemoryLimit(-1)
	if before == math.MaxInt64 {
		debug.SetMemoryLimit(m.bytes / 100 * heapPercent)
	}
	return func() { debug.SetMemoryLimit(before) }
}

// The process is idle after idlePolls polls in a row that each found less than idleBytes newly
// allocated.
const (
	heapPollInterval = time.Second
	idlePolls        = 2
	idleBytes        = 1 << 20
	// minGarbage is the least allocation that is worth a collection.
	minGarbage = 16 << 20
	// secondReleasePolls is the number of polls between a release of memory and a second one that
	// follows it. By then, idle groups have dropped the recent writes that they keep in memory.
	// That makes garbage without allocating, so the rule that counts allocations would not
	// notice it.
	secondReleasePolls = 100
)

// returnIdleMemory releases unused memory to the system whenever the process is idle, until ctx
// ends. Otherwise the runtime keeps twice the live heap. Only this program does it, and not the
// library, because a library's heap belongs to the program that embeds it.
func returnIdleMemory(ctx context.Context) {
	heap := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	var idle idleDetector
	for ticks.Sleep(ctx, heapPollInterval) == nil {
		metrics.Read(heap)
		if idle.due(heap[0].Value.Uint64(), heap[1].Value.Uint64()) {
			// FreeOSMemory collects too. Two collections are needed, because a sync.Pool keeps its
			// contents through the first.
			runtime.GC()
			debug.FreeOSMemory()
		}
	}
}

// idleDetector decides when to release memory.
type idleDetector struct {
	// lastAllocated and lastReleased are the total bytes ever allocated, as of the last poll and as
	// of the last release.
	lastAllocated, lastReleased uint64
	quiet                       int // consecutive polls with little allocation
	// polls counts all polls. nextRelease is the poll from which the second release is due, or 0 if
	// none is pending.
	polls, nextRelease int
}

// due takes one sample of the heap, and reports whether memory should be released now. allocated is
// the total of bytes that the process has ever allocated, and live is the size of the live heap.
//
// A collection costs in proportion to the live heap. So a release is due only when half that size
// has been allocated since the last release.
func (w *idleDetector) due(allocated, live uint64) bool {
	w.quiet++
	if allocated-w.lastAllocated >= idleBytes {
		w.quiet = 0
	}

	w.lastAllocated = allocated
	w.polls++
	switch {
	case w.quiet < idlePolls:
		return false
	case allocated-w.lastReleased >= max(minGarbage, live/2):
		// Release memory now, and schedule the second release.
		w.nextRelease = w.polls + secondReleasePolls
	case w.nextRelease != 0 && w.polls >= w.nextRelease:
		// This is the second release.
		w.nextRelease = 0
	default:
		return false
	}
	w.lastReleased = allocated
	return true
}
