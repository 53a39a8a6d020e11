//go:build integration

package timeline

import (
	"testing"

	"flotilla/catalog"
	"flotilla/server/backup/internal/records"
)

func TestWhatCountsAsLostAtAFork(t *testing.T) {
	f := catalog.Fork{Shared: 8, FirstSkipped: 1, FirstFree: 1000}
	view := &catalog.View{
		Spent:  1000,
		Groups: []catalog.Group{{Recovery: catalog.Recovery{Index: 12, Forks: []catalog.Fork{f}}}, {ID: 500}},
	}
	for e, lost := range map[records.Extent]bool{
		{To: 8}:       false,
		{To: 9}:       true,
		{Group: 2}:    true,
		{Group: 500}:  false,
		{Group: 1000}: false,
	} {
		e.Kind = records.KindSnapshot
		if got := lostAt(f, view, e); (got != "") != lost {
			t.Errorf("group %d at index %d: %q", e.Group, e.To, got)
		}
	}
}
