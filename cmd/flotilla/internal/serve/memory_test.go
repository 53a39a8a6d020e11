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
