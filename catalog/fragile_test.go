package catalog

import (
	"encoding/hex"
	"testing"

	"flotilla/internal/format/level"
)

func TestLateReplacementIsStoredAsItsOwnKind(t *testing.T) {
	late := ReplaceNodeLate{AdmitNode{ID: 2, Generation: 3, Old: 4, Addr: "a:1"}}
	if got := hex.EncodeToString(late.Append(nil)); got != "98013f020304a3613a31a0a0" {
		t.Errorf("it is written as %s", got)
	}
}

func TestLateReplacementAtLevel9GivesTheCatalogOfThatRelease(t *testing.T) {
	c, path := atLevel(t, level.Version09)
	version := MarkVersion("0.9")
	first := AdmitNode{ID: 9, Generation: 5, Addr: "a:9", Version: version}
	second := AdmitNode{ID: 9, Generation: 6, Old: 5, Addr: "a:9", Version: version}
	wantOutcomes(t, apply(t, c, 1, first, ReplaceNodeLate{second}, ReplaceNodeLate{second}), Done, Done, Unchanged)
	third := AdmitNode{ID: 9, Generation: 7, Old: 6, Addr: "a:9", Version: version}
	wantOutcomes(t, apply(t, c, 1, ReplaceNodeLate{third}), Done)
	if n, _ := c.View().Topology.Find(9); n.GivenUp != "5 6" {
		t.Errorf("the node is %+v", n)
	}
	wantRoundTrips(t, c, path)
}
