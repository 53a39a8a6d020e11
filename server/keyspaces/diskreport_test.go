package keyspaces

import (
	"context"
	"testing"
	"time"

	"flotilla"
)

func TestTheLargestAreRefusedFirst(t *testing.T) {
	sizes := map[flotilla.GroupID]int64{1: 8 << 30, 2: 1 << 30, 3: 50 << 20, 4: 1 << 20, 5: 282}
	for left, first := range map[int64]flotilla.GroupID{
		2 << 30:   1,
		1 << 30:   2,
		100 << 20: 3,
		20 << 20:  4,
		1 << 20:   5,
		0:         6,
	} {
		o, _ := parseDiskReport(appendDiskReport(nil, left, sizes))
		for g := range sizes {
			r := diskSpace{
				node:       &Node{ctx: context.Background()},
				reports:    map[flotilla.NodeID]diskReport{1: o},
				nodeCount:  1,
				surveyedAt: time.Now().Add(time.Hour),
			}
			if got := r.admit(t.Context(), g, []flotilla.NodeID{1}, 100); got != (g >= first) {
				t.Errorf("with %d MiB of headroom, a keyspace of %d bytes: admitted %v", left>>20, sizes[g], got)
			}
		}
	}
}

func TestADiskReportListsOnlyTheLargestKeyspaces(t *testing.T) {
	sizes := map[flotilla.GroupID]int64{}
	for g := range flotilla.GroupID(1000) {
		sizes[g] = int64(g) << 20
	}
	b := appendDiskReport(nil, -5, sizes)
	o, ok := parseDiskReport(b)
	if !ok || o.headroom != -5 || len(o.sizes) != maxListed || o.sizes[1000-maxListed] != sizes[1000-maxListed] {
		t.Errorf("%v, %v", o, ok)
	}
	for _, truncated := range [][]byte{nil, b[:2], b[:len(b)-1]} {
		if _, ok := parseDiskReport(truncated); ok {
			t.Errorf("%d of %d bytes pass for an offer", len(truncated), len(b))
		}
	}
}
