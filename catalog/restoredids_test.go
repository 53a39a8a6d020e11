package catalog

import (
	"bytes"
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

const firstPicked = 1 << 45

// restoredCatalog is a cluster with the groups 0 and 1 that has been restored.
type restoredCatalog struct {
	*View
	t *testing.T
}

func SavedAt(t *testing.T, l Level) *restoredCatalog {
	v := &View{
		Born: true, Applied: 10, Epoch: 3, EpochTerm: 3,
		Settings: Settings{Groups: 1, Replication: 1},
		Routing:  Routing{Version: 1},
		Topology: Topology{Version: 1, Nodes: []Node{{ID: 1, Addr: "a:1", State: NodeListed}}},
		Groups:   []Group{Group{Voters: nodes(1)}.Founded(), Group{ID: 1, Voters: nodes(1)}.Founded()},
	}
	for i := range v.Routing.Shards {
		v.Routing.Shards[i] = 1
	}
	return &restoredCatalog{v.raisedCopy(l), t}
}

func (c *restoredCatalog) restore(first wire.GroupID) { c.View = c.PickingFrom(c.NextGroupID(), first) }

// do applies a change that must succeed, and passes the state through its encoding.
func (c *restoredCatalog) do(change Change) wire.GroupID {
	c.t.Helper()
	next, results, err := c.After(c.Applied+1, []Command{{Index: c.Applied + 1, Term: 9, Data: change.Append(nil)}})
	must(c.t, err)
	r, _ := ParseResult(results[0])
	if r.Outcome != Done {
		c.t.Fatalf("%+v: %v", change, r)
	}
	if len(next.Groups) < len(c.Groups) && next.Spent <= c.Spent {
		c.t.Fatalf("%+v has swept rows, and left Spent at %d", change, next.Spent)
	}
	c.View, err = ReadState(next.Applied, bytes.NewReader(stateOf(c.t, &next)))
	must(c.t, err)
	return wire.GroupID(r.Value)
}

func TestRestoredCatalogPicksHighIDsAndTakesLowOnes(t *testing.T) {
	for l := level.Keyspaces; l <= level.Top; l++ {
		c := SavedAt(t, l)
		c.restore(firstPicked)
		if got := c.Level(); got != max(l, level.Version06) {
			t.Errorf("level %d has become %d", l, got)
		}
		c.do(CreateGroup{ID: 7, Voters: nodes(1)})
		if got := c.do(CreateGroup{Voters: nodes(1)}); got != firstPicked {
			t.Errorf("at level %d, the cluster picks %d", l, got)
		}
	}
}

func TestRestoreOpensTheIDsThatARecoveryHasSkipped(t *testing.T) {
	c := SavedAt(t, level.Top)
	c.do(Recover{Gone: nodes(2), Applied: c.Applied})
	deleted := c.do(CreateGroup{Voters: nodes(1)})
	c.do(DeleteGroup{ID: deleted})
	c.restore(firstPicked)
	c.do(CreateGroup{ID: 7, Voters: nodes(1)})
	if g, _ := c.FindGroup(deleted); !g.Deleted {
		t.Errorf("group %d no longer counts as deleted", deleted)
	}

	// The nodes that this recovery gives up may have created any group that a program has named.
	c.do(Recover{Gone: nodes(3), Applied: c.Applied})
	pending := pendingView{View: new(*c.View)}
	if r := (CreateGroup{ID: 8, Voters: nodes(1)}).apply(&pending, 9); r.Outcome != RefusedSkipped {
		t.Errorf("a low id after a further recovery: %v", r)
	}
}

func TestRestoredCatalogSweeps(t *testing.T) {
	const rounds = 10 * sweepEvery
	for name, tc := range map[string]struct {
		level        Level
		named, swept bool
	}{
		"picked ids":                    {level.Version10, false, true},
		"named ids":                     {level.Version11, true, true},
		"named ids beside version 0.10": {level.Version10, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			c := SavedAt(t, tc.level)
			c.restore(firstPicked)
			var used []wire.GroupID
			for n := range wire.GroupID(rounds) {
				create := CreateGroup{Voters: nodes(1)}
				if tc.named {
					create.ID = 2 + n
				}
				open := c.OpenIDs()
				used = append(used, c.do(create))
				c.do(DeleteGroup{ID: used[n]})
				if taken := open - c.OpenIDs(); taken > 1 || (taken == 1) != tc.named {
					t.Fatalf("group %d has taken %d open ids", used[n], taken)
				}
			}

			if swept := len(c.Groups) <= 2*sweepEvery; swept != tc.swept {
				t.Errorf("%d rows are left of %d groups", len(c.Groups), rounds)
			}
			if _, ok := c.GapBefore(2 + rounds); ok != (tc.level >= level.Version11) {
				t.Errorf("GapBefore says that a named id can be swept: %t", ok)
			}
			swept := slices.Collect(c.SweptFrom(0))
			for _, id := range used {
				if g, _ := c.FindGroup(id); !g.Deleted || slices.Contains(swept, id) != c.Swept(id) {
					t.Fatalf("group %d: %+v, and SweptFrom yields %v", id, g, swept)
				}
			}
			c.do(CreateGroup{ID: 2 + rounds, Voters: nodes(1)})
		})
	}
}
