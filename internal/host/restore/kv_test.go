package restore

import (
	"bytes"
	"errors"
	"os"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// stateOfKV has no sessions, and the key "k" with the value "v" at revision 7.
const stateOfKV = "\x95\x01\x07\x00\x00\x01" + "\x93\xc4\x01k\xc4\x01v\x07"

func clusterWithKV(t *testing.T, nodes int) *testCluster {
	c := newTestCluster(t, nodes)
	c.archive = saveBodies(t, func(id wire.GroupID) []byte {
		if id == 1 {
			return []byte(stateOfKV)
		}
		return bodyOf(id)
	})
	return c
}

func TestRestoreRaisesTheRevisionOfKV(t *testing.T) {
	later := time.Unix(1_900_000_000, 0)
	for nodes, bumpTime := range map[int]time.Time{1: {}, 3: later} {
		cfg := clusterWithKV(t, nodes).config(t, 1)
		cfg.BumpTime = bumpTime
		floor := revisions.Fresh(0, time.Now())
		if !bumpTime.IsZero() {
			floor = revisions.Fresh(0, bumpTime)
		}
		_, err := Run(t.Context(), cfg)
		must(t, err)

		states := inspect(t, cfg.Dir).states
		got, _, err := kvwire.ReadState(bytes.NewReader(states[1]))
		if got == nil || int64(got.Revision) < floor || !bytes.HasSuffix(states[1], []byte(stateOfKV[6:])) {
			t.Errorf("%d nodes: kv has the state %q, %v; want a revision from %d on", nodes, states[1], err, floor)
		}
		if !bytes.Equal(states[2], bodyOf(2)) {
			t.Errorf("%d nodes: the state of another machine has changed", nodes)
		}
	}
}

// Each node refuses, whatever groups the archive has.
func TestSeveralNodesNeedATimeAfterTheSave(t *testing.T) {
	c := newTestCluster(t, 5)
	for id := range c.nodes {
		for _, bumpTime := range []time.Time{{}, time.Unix(1_700_000_000, 0), time.Unix(1<<40, 0)} {
			cfg := c.config(t, id)
			cfg.BumpTime = bumpTime
			_, err := Run(t.Context(), cfg)
			if _, refused := errors.AsType[*catalog.ConfigError](err); !refused {
				t.Errorf("node %d with the time %v: %v", id, bumpTime, err)
			}
			if left, _ := os.ReadDir(cfg.Dir); len(left) > 0 {
				t.Errorf("the refusal has left %v", left)
			}
		}
	}
}
