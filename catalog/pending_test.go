package catalog

import (
	"runtime"
	"testing"
	"weak"
)

// A table of 10,000 groups has 4 MiB, so the one that a change has replaced must not stay.
func TestReplacedTableIsFreed(t *testing.T) {
	d := pendingView{View: &View{}}
	d.putGroup(Group{ID: 1})
	old := weak.Make(&d.Groups[0])
	d.ownsGroups = false // the next batch
	d.putGroup(Group{ID: 1})
	runtime.GC()
	if old.Value() != nil {
		t.Error("the draft keeps the old table")
	}
	runtime.KeepAlive(&d)
}
