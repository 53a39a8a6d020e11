package serve

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/textutil"
	"flotilla/internal/util/ticks"
)

const (
	// minMemory is the least memory with which a keyspace can serve one request of the
	// largest size.
	minMemory = 128 << 20
	// heapPercent is the percentage of a node's memory that is set as Go's memory limit. The rest
	// is for the program's code, for the kernel's buffers, and for what is allocated while the
	// collector catches up.
	heapPercent = 80
	// memoryPollInterval is how often a node looks whether its memory has changed.
	memoryPollInterval = 10 * time.Second
)

// nodeMemory is the memory that a node may use, and where that figure comes from.
type nodeMemory struct {
	bytes  int64
	origin string
	// reread is nil if the memory is fixed by --memory.
	reread func() (bytes int64, origin string, ok bool)
	// ownsHeapLimit says that Go's memory limit was set by limitHeap, and not by GOMEMLIMIT.
	ownsHeapLimit bool
}

// readMemory reads the setting --memory. With "auto" it detects how much memory the process
// may use.
func readMemory(s *cmdline.Settings) (m nodeMemory) {
	if s.Text("memory") == "auto" {
		m.bytes, m.origin = runtimeutil.Memory()
		m.reread = runtimeutil.MemoryReader()
		return m
	}
	x := s.Find("memory")
	bytes, ok := textutil.ParseSize(x.Value)
	if err := textutil.CheckSizeUnit(x.Value); err != nil {
		s.Invalid(x, "%q: %v", x.Value, err)
	} else if !ok || bytes < minMemory {
		s.Invalid(x, "%q is neither auto nor a size of at least %s (like 512MiB, 4GiB or 2GB)",
			x.Value, textutil.FormatSize(minMemory))
	}
	return nodeMemory{bytes: bytes, origin: "--memory"}
}

// limitHeap sets Go's memory limit to heapPercent of m, unless GOMEMLIMIT has set a limit already.
// restore puts the previous limit back.
func (m *nodeMemory) limitHeap(log *slog.Logger) (restore func()) {
	// A negative argument only reads the limit. MaxInt64 means that none is set.
	before := debug.SetMemoryLimit(-1)
	m.ownsHeapLimit = before == math.MaxInt64
	m.apply(log)
	return func() { debug.SetMemoryLimit(before) }
}

// follow reads the memory again, and reports whether it has changed, as when Kubernetes resizes a
// pod in place. Go's memory limit then changes with it.
func (m *nodeMemory) follow(log *slog.Logger) (changed bool) {
	if m.reread == nil {
		return false
	}
	bytes, origin, ok := m.reread()
	if !ok || bytes == m.bytes {
		return false
	}
	m.bytes, m.origin = bytes, origin
	m.apply(log)
	return true
}

// apply logs m, and sets Go's memory limit if that is ours to set.
func (m *nodeMemory) apply(log *slog.Logger) {
	roundedToMiB := m.bytes >> 20 << 20
	log.Info("memory", "limit", textutil.FormatBinarySize(roundedToMiB), "from", m.origin)
	if m.bytes < minMemory {
		log.Warn("this is too little memory for the largest requests of a keyspace",
			"least", textutil.FormatSize(minMemory))
	}
	if m.ownsHeapLimit {
		debug.SetMemoryLimit(m.bytes / 100 * heapPercent)
	}
}

// manageHeap polls the heap's statistics every heapPollInterval. The process counts as idle
// after idlePolls polls in a row that each found less than idleBytes newly allocated.
const (
	heapPollInterval = time.Second
	idlePolls        = 2
	idleBytes        = 1 << 20
	// minGarbage is how much must have been allocated since the last release of memory for another
	// to be worthwhile.
	minGarbage = 16 << 20
	// Each release of memory is followed by a second one, secondReleasePolls polls later. By then,
	// idle groups have dropped the recent writes that they keep in memory. That frees memory
	// without any allocation, so minGarbage alone would never trigger a release for it.
	secondReleasePolls = 100
)

// manageHeap runs until ctx ends. It sets how far the heap may grow, unless the operator has set
// GOGC. And it returns unused memory to the operating system whenever the process is idle, since
// the Go runtime would keep about twice the live heap. That is done here and not in the library,
// because the heap of a program that embeds the library is that program's affair.
func (m nodeMemory) manageHeap(ctx context.Context) {
	heap := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	maySetGrowth := os.Getenv("GOGC") == ""
	growth := newHeapGrowth(m, sampleHeap())
	if maySetGrowth {
		stop := afterEachCollection(func() { growth.collected(sampleHeap()) })
		defer stop()
	}
	var idle idleDetector
	for ticks.Sleep(ctx, heapPollInterval) == nil {
		metrics.Read(heap)
		allocated, live := heap[0].Value.Uint64(), heap[1].Value.Uint64()
		if maySetGrowth && growth.poll(live) {
			debug.FreeOSMemory() // The runtime would take minutes to give the headroom back.
		}
		if idle.due(allocated, live) {
			// FreeOSMemory runs a second garbage collection. Two are needed, because a sync.Pool
			// keeps its contents through the first.
			runtime.GC()
			debug.FreeOSMemory()
		}
	}
}

// heapGrowth sets how far the heap may grow between two collections. Go's memory limit holds
// whatever it sets.
type heapGrowth struct {
	// mu is needed because the runtime calls collected in a goroutine of its own.
	mu       sync.Mutex
	headroom *headroom
	// lastSample is the heap as of the last collection.
	lastSample heapSample
	// withHeadroom is the percentage that the last poll has chosen, or 0 while no headroom is
	// wanted. withRoom is the one that the last collection has chosen. percent is the collector's
	// present one.
	withHeadroom, withRoom, percent int
}

func newHeapGrowth(m nodeMemory, now heapSample) *heapGrowth {
	return &heapGrowth{headroom: newHeadroom(m), lastSample: now, withRoom: usualGCPercent, percent: usualGCPercent}
}

// collected takes a sample of the heap as a collection has left it.
func (g *heapGrowth) collected(now heapSample) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.withRoom = roomPercent(g.lastSample, now)
	g.lastSample = now
	g.apply()
}

// poll takes one poll, at which live is the size of the live heap. It reports whether the headroom
// has just ended.
func (g *heapGrowth) poll(live uint64) (headroomEnded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	hadHeadroom := g.withHeadroom > usualGCPercent
	g.withHeadroom = g.headroom.update(runtimeutil.WasHeadroomWanted(), live)
	g.apply()
	return hadHeadroom && g.withHeadroom == 0
}

// apply sets the collector's percentage. The headroom comes first. The caller holds g.mu.
func (g *heapGrowth) apply() {
	if percent := cmp.Or(g.withHeadroom, g.withRoom); percent != g.percent {
		debug.SetGCPercent(percent)
		g.percent = percent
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
// A release runs the garbage collector, whose cost grows with the live heap. So it is due only when
// half that size has been allocated since the last release. With a live heap of 1 GiB, for example,
// that is after 512 MiB.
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
