//go:build manual

package etcd

import (
	"slices"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// Twenty busy keyspaces begin on one leader, among eighty that sleep.
func TestBusyKeyspacesSpreadOut(t *testing.T) {
	f := startFleet(t, rig.Options{Nodes: 5}, 103)
	first := f.awaitStable(f.Members[0], nil)
	busy := slices.DeleteFunc(slices.Clone(f.names), func(name string) bool { return first[name].Leader != 1 })[:20]
	writers, disconnect := f.connect(busy, f.Members)
	defer disconnect()

	stop := f.keepWriting(writers, 40*time.Millisecond)
	work, processor := f.spreadOver(20 * time.Second)
	t.Logf("at first the nodes differ by %.0f %% in work, and %.0f %% in processor time", work, processor)
	testbed.Sleep(t.Context(), 100*time.Second)
	even, err := groups(testContext(t), f.Members[0])
	must(t, err)
	work, processor = f.spreadOver(*stableFor)
	t.Logf("from two minutes on they differ by %.0f %% in work, and %.0f %% in processor time", work, processor)
	if work > 25 {
		t.Error("that is over 25 %")
	}

	last, err := groups(testContext(t), f.Members[0])
	must(t, err)
	stop()
	if moved := changed(even, last); len(moved) > 0 {
		t.Errorf("%v have moved after that", moved)
	}

	t.Logf("%d keyspaces have moved in all", len(changed(first, last)))
	for _, name := range changed(first, last) {
		if !slices.Contains(busy, name) {
			t.Errorf("%s slept, and has moved", name)
		}
	}

	for _, w := range writers {
		if w.failure != nil {
			t.Errorf("%s: %v", w.name, w.failure)
		}
	}
}
