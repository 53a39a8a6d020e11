package catalog

import (
	"bytes"
	"strings"
	"testing"

	"flotilla/raft/wire"
)

func register(id wire.NodeID, version string) Change {
	return RegisterNode{ID: id, Generation: 5, Addr: "a:1", Version: version}
}

func TestUpgradeWaitsForEveryNodeAndBarsOlderOnes(t *testing.T) {
	c, _ := born(t)
	later := MarkVersion("v3")
	apply(t, c, 1, register(1, later), register(2, later), register(2, "v2"), ListNode{ID: 9, Addr: "a:9"})
	wantResults(t, apply(t, c, 1, Upgrade{}, register(2, later), Upgrade{}), Result{RefusedVersion, 2}, Result{Done, 5}, Result{RefusedVersion, 3})
	if v := c.View(); v.Upgraded || v.Format != currentFormat || v.Topology.Nodes[0].Version != "v3" {
		t.Fatalf("before the gate: upgraded %v, format %d, %+v", v.Upgraded, v.Format, v.Topology.Nodes[0])
	}
	wantResults(t, apply(t, c, 1, Upgrade{Seen: nodes(3)}, Upgrade{}), Result{Done, 0}, Result{Unchanged, 0})
	joiner := AdmitNode{ID: 9, Generation: 5, Addr: "a:9", Version: "v2"}
	refused := Result{RefusedVersion, 5}
	wantResults(t, apply(t, c, 1, register(3, "v2"), joiner, ReplaceNode{joiner}), refused, refused, refused)
	joiner.Version = MarkVersion(strings.Repeat("v", maxVersion))
	wantResults(t, apply(t, c, 1, joiner), Result{Done, 5})
}

// Version 0.2 refuses every format above 4.
func TestUpgradeIsCarriedInFormat5(t *testing.T) {
	c, path := born(t)
	for _, change := range []Change{Upgrade{Seen: nodes(1, 2, 3)}, register(1, MarkVersion("")), keyspace("a")} {
		apply(t, c, 1, change)
		v := c.View()
		shared, state := v.AppendShared(nil), stateOf(t, v)
		joined, err := ReadShared(shared)
		must(t, err)
		saved, err := ReadState(v.Applied, bytes.NewReader(state))
		must(t, err)
		if !joined.Upgraded || !saved.Upgraded || joined.Digest() != v.Digest() || saved.Digest() != v.Digest() {
			t.Errorf("after %T: upgraded for a joiner: %v, in a snapshot: %v, or a digest differs", change, joined.Upgraded, saved.Upgraded)
		}
		for _, b := range [][]byte{shared, state} {
			r := wire.NewReader(b)
			r.ArrayLen(maxText)
			if format := r.Uint(); format != 5 || v.Format != 5 {
				t.Errorf("after %T: format %d, and %d in the file", change, format, v.Format)
			}
		}
	}
	wantCarried(t, c, path)
}
