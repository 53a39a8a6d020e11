package catalog

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func keyspace(name string) CreateGroup {
	return CreateGroup{Kind: KeyspaceKind, Name: name, Voters: nodes(1)}
}

func TestCheckKeyspaceName(t *testing.T) {
	for name, valid := range map[string]bool{
		"a":                     true,
		"0-a--b":                true,
		strings.Repeat("x", 63): true,
		"":                      false,
		"-a":                    false,
		"a-":                    false,
		"A":                     false,
		"a.b":                   false,
		"a_b":                   false,
		"ä":                     false,
		"\x1b[2J":               false,
		strings.Repeat("x", 64): false,
	} {
		err := CheckKeyspaceName(name)
		if (err == nil) != valid || strings.Contains(fmt.Sprint(err), "\x1b") {
			t.Errorf("%q: %q", name, err)
		}
	}
}

// wantRoundTrips checks that a joiner, a snapshot and the file hold all of c's state.
func wantRoundTrips(t *testing.T, c *Catalog, path string) {
	t.Helper()
	v := c.View()
	joined, err := ReadShared(v.AppendShared(nil))
	must(t, err)
	saved, err := ReadState(v.Applied, bytes.NewReader(stateOf(t, v)))
	must(t, err)
	for _, got := range []*View{&joined, saved} {
		if !slices.Equal(got.Names, v.Names) || got.Spent != v.Spent || got.Digest() != v.Digest() {
			t.Errorf("names %v, spent %d; want %v, %d", got.Names, got.Spent, v.Names, v.Spent)
		}
	}
	wantReopened(t, c, path)
}

func TestKeyspaces(t *testing.T) {
	c, path := bootstrapped(t)
	apply(t, c, 1, RegisterNode{ID: 1, Generation: 5, Addr: "a:1"})
	begin := func(name string, token uint64) Change {
		return BeginImport{Kind: KeyspaceKind, Node: 1, Token: token, Name: name}
	}
	wantResults(
		t,
		apply(t, c, 1, keyspace("B"), CreateGroup{Name: "b", Voters: nodes(1)}),
		Result{RefusedInvalid, 3},
		Result{RefusedInvalid, 3},
	)
	if c.View().UsesKeyspaces {
		t.Error("a refusal has changed the format")
	}

	wantResults(
		t,
		apply(
			t,
			c,
			1,
			keyspace("b"),
			keyspace("b"),
			begin("b", 1),
			begin("a", 2),
			begin("a", 2),
			begin("a", 3),
			keyspace("a"),
		),
		Result{Done, 3},
		Result{RefusedName, 3},
		Result{RefusedName, 3},
		Result{Done, 4},
		Result{Unchanged, 4},
		Result{RefusedName, 4},
		Result{RefusedName, 4},
	)
	wantResults(t, apply(t, c, 1, AssignShards{Claims: []Claim{{0, 9, 3}}}), Result{RefusedInvalid, 3})
	before := c.View()
	apply(t, c, 1, DeleteGroup{ID: 3}, EndImport{ID: 4, Token: 2, Made: true}, keyspace("b"), begin("c", 4))
	diff := cmp.Diff([][]Keyspace{{{"b", 3}}, {{"a", 4}, {"b", 5}}}, [][]Keyspace{
		before.Keyspaces(), c.View().Keyspaces(),
	})
	if diff != "" {
		t.Error(diff)
	}

	if g, _ := c.View().FindGroup(4); !c.View().AwaitsVoters(&g) {
		t.Errorf("an import is open with one voter: %+v", g)
	}
	stored, err := os.ReadFile("testdata/spreading.state")
	must(t, err)
	if v, err := ReadState(1, bytes.NewReader(stored)); err != nil || v.Digest() != c.View().Digest() {
		t.Errorf("the stored state of format 4 differs: %v", err)
	}

	stored, err = os.ReadFile("testdata/keyspaces.state")
	must(t, err)
	v, err := ReadState(1, bytes.NewReader(stored))
	if err != nil || !slices.Equal(v.Names, c.View().Names) || v.Groups[4].Spreading {
		t.Errorf("the stored state without the mark of an import differs: %v", err)
	}

	twice := *c.View()
	twice.Imports = []Import{{ID: 9, Kind: KeyspaceKind, Node: 1, Token: 1, Name: "a"}}
	if _, err := ReadShared(twice.AppendShared(nil)); err == nil {
		t.Error("a state with one name twice was read")
	}
	wantRoundTrips(t, c, path)
}

// Deleted keyspaces use up no capacity, and their ids still never come back.
func TestTombstonesAreGarbageCollected(t *testing.T) {
	c, path := bootstrapped(t)
	const far = wire.GroupID(maxGroups + 500)
	apply(
		t,
		c,
		1,
		RegisterNode{ID: 1, Generation: 5, Addr: "a:1"},
		keyspace("stays"),
		keyspace("goes"),
		BeginImport{Node: 1, Token: 1},
		CreateGroup{ID: far, Voters: nodes(1)},
		DeleteGroup{ID: far},
	)
	before, next := c.View(), wire.GroupID(6)
	churn := []Change{DeleteGroup{ID: 4}}
	for ; next < maxGroups+100; next++ {
		churn = append(churn, keyspace("tenant"), DeleteGroup{ID: next})
	}

	i := slices.IndexFunc(apply(t, c, 1, churn...), func(r Result) bool { return r.Outcome != Done })
	if i >= 0 {
		t.Fatalf("%+v was not done", churn[i])
	}

	v := c.View()
	g, _ := v.FindGroup(4)
	if !g.Deleted || v.Swept(3) || v.Swept(5) || len(v.Groups) > 200 || v.RoomForGroups() != before.RoomForGroups()+1 {
		t.Errorf("group 4 is %+v, in %d rows with space for %d", g, len(v.Groups), v.RoomForGroups())
	}
	if !slices.ContainsFunc(slices.Collect(v.ChangedSince(before)), func(g *Group) bool {
		return g.ID == 4 && g.Deleted
	}) {
		t.Error("a node that has skipped the tombstone does not learn of the deletion")
	}

	if only := v.Only([]wire.GroupID{4}); len(only.Groups) != 1 || only.Swept(3) {
		t.Errorf("only group 4: %+v", only.Groups)
	}
	wantResults(
		t,
		apply(
			t,
			c,
			1,
			DeleteGroup{ID: 4},
			CreateGroup{ID: 4, Voters: nodes(1)},
			CreateGroup{ID: far, Voters: nodes(1)},
			keyspace("tenant"),
		),
		Result{Unchanged, v.Topology.Version},
		Result{RefusedInvalid, 4},
		Result{RefusedInvalid, uint64(far)},
		Result{Done, uint64(next)},
	)
	apply(t, c, 1, EndImport{ID: 5, Token: 1, Made: true})
	wantRoundTrips(t, c, path)
}

// Below level 5 the table must stay as version 0.4 has it. From there on it follows the tenants
// that exist.
func TestTombstonesGoEarlyFromLevel5(t *testing.T) {
	const past = 3 * sweepEvery
	for at, swept := range map[Level]bool{level.Numbered: false, level.Version05: true} {
		c, path := bootstrapped(t)
		apply(t, c, 1, RaiseLevel{To: at, Founders: nodes(1, 2, 3)}, keyspace("stays"), keyspace("tenant"))
		away, _ := bootstrappedAs(t, 2)
		before := c.View()
		must(t, away.Restore(before.Applied, bytes.NewReader(stateOf(t, before))))
		first, _ := before.Keyspace("tenant")
		for id := first; id < first+past; id += 2 {
			apply(t, c, 1, DeleteGroup{ID: id}, keyspace("tenant"), DeleteGroup{ID: id + 1}, keyspace("tenant"))
		}

		v := c.View()
		tombstones := len(v.Groups) - len(before.Groups)
		if swept && tombstones > sweepEvery || !swept && tombstones != past {
			t.Errorf("level %d: %d tombstones after %d deletions", at, tombstones, past)
		}

		wantResults(t, apply(t, c, 1, CreateGroup{ID: first, Voters: nodes(1)}, keyspace("next")),
			Result{RefusedInvalid, uint64(first)}, Result{Done, uint64(first + past + 1)})
		wantRoundTrips(t, c, path)

		must(t, away.Restore(v.Applied, bytes.NewReader(stateOf(t, v))))
		if g, _ := away.View().FindGroup(first); !g.Deleted {
			t.Errorf("level %d: a node that was away has group %d as %+v", at, first, g)
		}
		wantReopened(t, away, away.path)
	}
}

// Below level 6 a cluster without keyspaces must keep its tombstones, as version 0.5 does.
func TestTombstonesGoWithoutKeyspacesFromLevel6(t *testing.T) {
	const first, end = 100, 100 + 2*sweepEvery
	for at, swept := range map[Level]bool{level.Version05: false, level.Version06: true} {
		c, path := bootstrapped(t)
		churn := []Change{RaiseLevel{To: at, Founders: nodes(1, 2, 3)}}
		for id := c.View().NextGroupID(); id < end; id++ {
			churn = append(churn, CreateGroup{ID: id, Voters: nodes(1)}, DeleteGroup{ID: id})
		}
		apply(t, c, 1, churn...)
		wantResults(t, apply(t, c, 1, CreateGroup{ID: first, Voters: nodes(1)}), Result{RefusedInvalid, first})

		v := c.View()
		if v.Swept(first) != swept || v.UsesKeyspaces {
			t.Errorf("level %d: spent %d, uses keyspaces %t", at, v.Spent, v.UsesKeyspaces)
		}
		wantRoundTrips(t, c, path)

		// A node that was away gets the sweep from a snapshot, and then the first keyspace.
		away, _ := bootstrappedAs(t, 2)
		must(t, away.Restore(v.Applied, bytes.NewReader(stateOf(t, v))))
		if got := away.View(); got.Spent != v.Spent || got.UsesKeyspaces {
			t.Errorf("level %d: restored with spent %d, uses keyspaces %t", at, got.Spent, got.UsesKeyspaces)
		}
		wantResults(t, apply(t, away, 1, keyspace("first")), Result{Done, end})
		wantRoundTrips(t, away, away.path)
	}
}

func TestStoredKeyspaceCommands(t *testing.T) {
	for stored, want := range map[string]Change{
		"\x98\x01\x14\x00\xa8keyspace\x91\x01\x90\x00\xa1a": keyspace("a"),
		"\x96\x01\x15\xa8keyspace\x01\x02\xa1a": BeginImport{
			Kind:  KeyspaceKind,
			Node:  1,
			Token: 2,
			Name:  "a",
		},
	} {
		got, err := ParseChange([]byte(stored))
		if written := want.Append(nil); err != nil || !cmp.Equal(got, want) || string(written) != stored {
			t.Errorf("%q is read as %+v, %v, and written as %q", stored, got, err, written)
		}
	}
}
