package serve

import (
	"context"
	"runtime"
	"runtime/debug"
	"testing"
	"time"
)

func TestRoomFollowsTheCostOfACollection(t *testing.T) {
	for _, c := range []struct {
		name string
		// allocatedMiB and cpuTime are those of one second.
		liveMiB, scannedMiB, allocatedMiB uint64
		cpuTime                           time.Duration
		want                              int
	}{
		{"no heap", 0, 0, 0, 0, 100},
		{"a small heap", 20, 4, 1, 0, 100},
		{"small puts", 48, 8, 50, 400 * time.Millisecond, 50},
		{"the same before a large flush", 64, 8, 50, 400 * time.Millisecond, 40},
		{"large values", 48, 4, 200, 400 * time.Millisecond, 100},
		{"quiet connections", 120, 80, 10, 100 * time.Millisecond, 33},
		{"busier ones", 120, 80, 24, 400 * time.Millisecond, 50},
		{"a heavy load on them", 120, 80, 100, time.Second, 100},
		{"a heavy load beside a huge heap", 4000, 3000, 100, time.Second, 100},
		{"the same, if that has few pointers", 4000, 100, 100, time.Second, 33},
		{"small puts on many processors", 48, 8, 500, 4 * time.Second, 50},
	} {
		before := heapSample{at: time.Unix(100, 0), cpuTime: time.Minute, allocated: 1 << 40}
		now := heapSample{
			at:        before.at.Add(time.Second),
			cpuTime:   before.cpuTime + c.cpuTime,
			allocated: before.allocated + c.allocatedMiB<<20,
			live:      c.liveMiB << 20,
			scanned:   c.scannedMiB << 20,
		}
		if got := roomPercent(before, now); got != c.want {
			t.Errorf("%s: the heap may grow by %d %%, want %d", c.name, got, c.want)
		}
	}
}

// The collector belongs to the process, so this test must not run in parallel with others.
func TestRoomFollowsTheRealHeap(t *testing.T) {
	t.Setenv("GOGC", "")
	defer debug.SetGCPercent(debug.SetGCPercent(usualGCPercent))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		nodeMemory{bytes: 1 << 30}.manageHeap(ctx)
	}()
	defer func() {
		cancel()
		<-ended
	}()
	collectUntil := func(want uint64) {
		t.Helper()
		for deadline := time.Now().Add(30 * time.Second); readRuntimeMetric("/gc/gogc:percent") != want; runtime.GC() {
			if time.Now().After(deadline) {
				t.Fatalf("the collector's percentage is %d, want %d", readRuntimeMetric("/gc/gogc:percent"), want)
			}
		}
	}

	changes := make([]byte, 128<<20)
	collectUntil(minGCPercent)
	runtime.KeepAlive(changes)
	collectUntil(usualGCPercent)
}
