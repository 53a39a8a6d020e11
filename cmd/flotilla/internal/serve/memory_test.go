package serve

import (
	"log/slog"
	"math"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/sys/runtimeutil"
)

func TestMemoryIsReturnedAfterWork(t *testing.T) {
	for name, c := range map[string]struct {
		live      uint64   // MiB
		allocated []uint64 // MiB, at each poll
		want      []int
	}{
		"two bursts":   {40, []uint64{100, 100, 100, 100, 200, 200, 200, 200}, []int{2, 6}},
		"long idle":    {40, slices.Repeat([]uint64{100}, 400), []int{2, 102}},
		"short pauses": {40, []uint64{100, 100, 102, 102, 104}, nil},
		"little work":  {4, []uint64{10, 10, 10}, nil},
		"large heap":   {4000, []uint64{100, 100, 100}, nil},
	} {
		var w idleDetector
		var got []int
		for i, allocated := range c.allocated {
			if w.due(allocated<<20, c.live<<20) {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: returned at polls %v, want %v", name, got, c.want)
		}
	}
}

func TestTheHeapLimitFollowsAResizedPod(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	const gb = 1e9
	log := slog.New(slog.DiscardHandler)
	m := nodeMemory{bytes: 10 * gb}
	m.limitHeap(log)
	for _, c := range []struct {
		read, wantLimit       int64
		readable, wantChanged bool
	}{
		{10 * gb, 8 * gb, true, false},
		{5 * gb, 4 * gb, true, true},
		{50 * gb, 4 * gb, false, false},
		{20 * gb, 16 * gb, true, true},
	} {
		m.reread = func() (int64, string, bool) { return c.read, "the cgroup's limit", c.readable }
		if changed, limit := m.follow(log), debug.SetMemoryLimit(-1); changed != c.wantChanged || limit != c.wantLimit {
			t.Errorf("%+v: changed is %t, and the limit %d", c, changed, limit)
		}
	}
}

func TestSmallNodeGetsLessHeadroom(t *testing.T) {
	for memory, want := range map[int64]int{minMemory / 2: 100, minMemory: 100, 2 * minMemory: 200} {
		if got := newHeadroom(nodeMemory{bytes: memory}).update(true, 32<<20); got != want {
			t.Errorf("with %d bytes the collector's percentage is %d, want %d", memory, got, want)
		}
	}
}

func TestHeadroomLastsAsLongAsTheContention(t *testing.T) {
	h := newHeadroom(nodeMemory{bytes: 1 << 30})
	for _, step := range []struct {
		name     string
		polls    int
		isWanted bool
		liveMiB  uint64
		want     int
	}{
		{"no contention", 3, false, 32, 0},
		{"contention", 1, true, 32, 300},
		{"more of it", 20, true, 31, 300},
		{"a larger heap", 1, true, 128, 150},
		{"a pause", headroomPolls - 1, false, 128, 150},
		{"its end", 1, false, 128, 0},
		{"a tiny heap", 1, true, 1, 500},
	} {
		for range step.polls {
			if got := h.update(step.isWanted, step.liveMiB<<20); got != step.want {
				t.Fatalf("%s gives %d, want %d", step.name, got, step.want)
			}
		}
	}
}

// The collector belongs to the process, so this test must not run in parallel with others.
func TestHeadroomComesBeforeRoom(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(usualGCPercent))
	large := heapSample{live: 128 << 20}
	growth := newHeapGrowth(nodeMemory{bytes: 1 << 30}, large)
	want := func(percent uint64) {
		t.Helper()
		if got := readRuntimeMetric("/gc/gogc:percent"); got != percent {
			t.Errorf("the collector's percentage is %d, want %d", got, percent)
		}
	}

	runtimeutil.WasHeadroomWanted() // Forget the wishes of earlier tests.
	growth.collected(large)
	want(minGCPercent)
	runtimeutil.WantHeadroom()
	for range headroomPolls {
		growth.poll(large.live)
		growth.collected(large)
		want(150)
	}
	growth.poll(large.live)
	want(minGCPercent)
}

func readRuntimeMetric(name string) uint64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}

// The collector belongs to the process, so this test must not run in parallel with others.
func TestHeapGetsHeadroomAndGivesItBack(t *testing.T) {
	const percent, releases = "/gc/gogc:percent", "/gc/cycles/forced:gc-cycles"
	before := debug.SetGCPercent(usualGCPercent)
	defer debug.SetGCPercent(before)
	for gogc, getsHeadroom := range map[string]bool{"": true, "100": false} {
		t.Setenv("GOGC", gogc)
		debug.SetGCPercent(usualGCPercent)
		synctest.Test(t, func(t *testing.T) {
			go nodeMemory{bytes: 1 << 30}.manageHeap(t.Context())
			runtimeutil.WantHeadroom()
			time.Sleep((headroomPolls - 1) * heapPollInterval)
			if got := readRuntimeMetric(percent); (got > usualGCPercent) != getsHeadroom {
				t.Errorf("with GOGC=%q, contention makes the collector's percentage %d", gogc, got)
			}

			released := readRuntimeMetric(releases)
			time.Sleep(4 * heapPollInterval)
			if got := readRuntimeMetric(percent); got > usualGCPercent {
				t.Errorf("with GOGC=%q, the percentage is %d after the contention", gogc, got)
			}
			if getsHeadroom && readRuntimeMetric(releases) == released {
				t.Error("the headroom was not returned to the operating system")
			}
		})
	}
}
