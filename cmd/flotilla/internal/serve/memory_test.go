package serve

import (
	"slices"
	"testing"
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

func TestOnlyABusySmallHeapGetsAHigherGOGC(t *testing.T) {
	for name, c := range map[string]struct {
		memory, allocated, live uint64 // MiB
		want                    int
	}{
		"idle":                {8192, 0, 10, 100},
		"lightly used":        {8192, 5, 10, 100},
		"busy":                {8192, 60, 40, 300},
		"before a collection": {8192, 60, 0, 400},
		"large heap":          {8192, 900, 100, 100},
		"small node":          {256, 60, 20, 100},
	} {
		if got := (nodeMemory{bytes: int64(c.memory << 20)}).gcPercent(c.allocated<<20, c.live<<20); got != c.want {
			t.Errorf("%s: GOGC is %d, want %d", name, got, c.want)
		}
	}
}
