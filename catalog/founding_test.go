package catalog

import (
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestFirstFoundingMarkStays(t *testing.T) {
	c, path := bootstrapped(t)
	found := func(to Level, mark wire.Founding) RaiseLevel {
		return RaiseLevel{To: to, Founders: nodes(1, 2, 3), Founding: mark}
	}
	wantResults(t, apply(t, c, 1, found(level.Version07, 70), RaiseLevel{To: level.Top, Founding: 70}),
		Result{RefusedInvalid, 7}, Result{RefusedInvalid, uint64(level.Top)})

	apply(t, c, 1, found(level.Top, 80), found(level.Top, 90))
	if got := c.View().Founded(); got != wire.FoundingUnknown {
		t.Errorf("before any node has registered, the mark is %d", got)
	}
	apply(t, c, 1, register(1, MarkVersion("0.8")))
	if got := c.View().Founded(); got != 80 {
		t.Errorf("the mark is %d, want 80", got)
	}
	wantRoundTrips(t, c, path)
}

func TestReleasedClusterCountsAsFoundedEarlier(t *testing.T) {
	c := open(t, unpackCatalog(t, "testdata/catalog-0.7.db.gz"), Options{})
	if got := c.View().Founded(); !got.Before(80) {
		t.Errorf("its mark is %d", got)
	}
}
