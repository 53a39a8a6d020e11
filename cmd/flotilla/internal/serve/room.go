package serve

import (
	"math"
	"runtime"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"flotilla/internal/sys/runtimeutil"
)

// Go lets a heap double between two collections. Most of a node's large heap is connections,
// unflushed changes and cached nodes, which stay, so almost half of the node's memory would be room
// for garbage. A node therefore collects earlier, as far as that is cheap.
//
// A collection costs as much as it has to scan, and changes and cached nodes have no pointers to
// scan. So the room is just large enough to keep the scanning to a small share of the node's CPU
// time. For example, a node that allocates 128 MiB in a second of CPU time may scan half as much
// (scanRate). If a collection costs 16 MiB, it gets 32 MiB of room, however large its heap is.

const (
	// scanRate is how many bytes the collector may scan for each second of the process's CPU time.
	scanRate = 64 << 20
	// fixedScanBytes stands for the cost that even the collection of an empty heap has: it stops
	// all goroutines twice, and empties the pools of buffers.
	fixedScanBytes = 4 << 20
	// A node that does little has time to spare. So it counts as busy for at least one part in
	// minBusyShare of the time.
	minBusyShare = 2
	// The room is at least minRoom, and at least minGCPercent of the live heap. Less would save
	// little memory for many more collections.
	minRoom      = 24 << 20
	minGCPercent = 33
	// The percentage changes in steps, because each change stops all goroutines.
	roomPercentStep = 10
)

// heapSample is the state of the process soon after a collection.
type heapSample struct {
	at time.Time
	// cpuTime and allocated are the totals since the process began.
	cpuTime   time.Duration
	allocated uint64
	// live is the size of the live heap. scanned is the part of it that has pointers, together with
	// the stacks and the global variables.
	live, scanned uint64
}

func sampleHeap() heapSample {
	heap := []metrics.Sample{
		{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/total:bytes"},
	}
	metrics.Read(heap)
	return heapSample{
		at:        time.Now(),
		cpuTime:   runtimeutil.OwnCPUTime(),
		allocated: heap[0].Value.Uint64(),
		live:      heap[1].Value.Uint64(),
		scanned:   heap[2].Value.Uint64(),
	}
}

// roomPercent returns by how much the heap may grow until the next collection, if the load stays as
// it was between the two samples. That is never more than Go's default.
func roomPercent(before, now heapSample) int {
	busy := max(now.cpuTime-before.cpuTime, now.at.Sub(before.at)/minBusyShare, time.Nanosecond)
	affordableCollections := busy.Seconds() * scanRate / float64(now.scanned+fixedScanBytes)
	room := max(float64(now.allocated-before.allocated)/affordableCollections, minRoom)
	percent := 100 * room / float64(max(now.live, 1))
	percent = math.Round(percent/roomPercentStep) * roomPercentStep
	return int(min(max(percent, minGCPercent), usualGCPercent))
}

// afterEachCollection calls do soon after each collection, one call at a time, until stop is
// called. It may miss a collection that closely follows another. A poll would not do, because a
// busy node collects several times a second, and its live heap can double between two polls.
func afterEachCollection(do func()) (stop func()) {
	var stopped atomic.Bool
	var await func()
	await = func() {
		// The object has a pointer, so that the allocator does not combine it with others.
		runtime.AddCleanup(new(*byte), func(struct{}) {
			if !stopped.Load() {
				do()
				await()
			}
		}, struct{}{})
	}
	await()
	return func() { stopped.Store(true) }
}
