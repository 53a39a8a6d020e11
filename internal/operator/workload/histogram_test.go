package workload

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

func TestQuantilesAreWithinOnePercentOfASortedList(t *testing.T) {
	var h histogram
	if got := h.latency(); got != (Latency{}) {
		t.Errorf("nothing has %+v", got)
	}

	all := make([]time.Duration, 2000)
	for i := range all {
		all[i] = time.Duration(rand.Int64N(1<<(i%(rangeBits+1)))) * time.Microsecond
		h.add(all[i])
	}

	slices.Sort(all)
	for rank, want := range all {
		if got := h.atRank(int64(rank)); got < want || got > want+want/100 {
			t.Fatalf("rank %d is %v, want %v", rank, got, want)
		}
	}

	h.add(-time.Second)
	h.add(1000 * time.Hour)
	if got := h.latency(); got.Count != 2002 || got.Max != 1000*time.Hour {
		t.Errorf("with durations beyond both ends: %+v", got)
	}
}
