package keyspaces

import (
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
)

func TestACountOfPrefixesIsReusedUntilItMisleads(t *testing.T) {
	now := time.Now()
	counted := mvccwire.Summary{Revision: 5, Size: 100, SizeInUse: 100}
	c := prefixCount{summary: counted, listing: diagnose.PrefixListing{Revision: 5}, reuseUntil: now.Add(time.Second)}
	for name, row := range map[string]struct {
		state  mvccwire.Summary
		after  time.Duration
		reused bool
	}{
		"unchanged":    {counted, time.Hour, true},
		"a put":        {mvccwire.Summary{Revision: 6, Size: 101, SizeInUse: 101}, 0, true},
		"a put, later": {mvccwire.Summary{Revision: 6, Size: 101, SizeInUse: 101}, time.Minute, false},
		"a deletion":   {mvccwire.Summary{Revision: 6, Size: 101, SizeInUse: 50}, 0, false},
		"a compaction": {mvccwire.Summary{Revision: 5, Compacted: 5, Size: 100, SizeInUse: 100}, 0, false},
	} {
		if got := c.reusableFor(row.state, now.Add(row.after)); got != row.reused {
			t.Errorf("%s: reused is %t", name, got)
		}
	}
}

func TestCountsOfPrefixesAreSharedAndBounded(t *testing.T) {
	cs := newPrefixCounts()
	for g := range flotilla.GroupID(maxCachedCounts) {
		_, _, _ = cs.find(g, mvccwire.Summary{})
	}
	running, isNew, _ := cs.find(1, mvccwire.Summary{Revision: 9})
	if _, _, err := cs.find(maxCachedCounts, mvccwire.Summary{}); isNew || err == nil {
		t.Fatalf("a second count: %t; one too many: %v", isNew, err)
	}
	close(running.done)
	if _, isNew, _ := cs.find(maxCachedCounts, mvccwire.Summary{}); !isNew || len(cs.latest) != maxCachedCounts {
		t.Errorf("after one has ended: %t, with %d counts", isNew, len(cs.latest))
	}
}
