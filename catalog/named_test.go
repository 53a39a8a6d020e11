package catalog

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"flotilla/internal/format/level"
)

func named(name string) CreateGroup { return CreateGroup{PlainName: name, Voters: nodes(1), At: 7} }

func TestCheckGroupName(t *testing.T) {
	for name, valid := range map[string]bool{
		"orders/17":              true,
		"User_42":                true,
		"Zürich 東京":              true,
		strings.Repeat("x", 128): true,
		strings.Repeat("x", 129): false,
		"":                       false,
		" a":                     false,
		"a ":                     false,
		"a\nb":                   false,
		"\x1b[2J":                false,
		"a\u202eb":               false,
		"a\xff":                  false,
	} {
		err := CheckGroupName(name)
		if (err == nil) != valid || strings.Contains(fmt.Sprint(err), "\x1b") {
			t.Errorf("%q: %q", name, err)
		}
	}
}

func TestNamedGroups(t *testing.T) {
	c, path := atLevel(t, level.Version11)
	id := c.View().NextGroupID()
	single := named("n")
	single.Replication = 1
	wantResults(t, apply(t, c, 1, single, named("n"), keyspace("n")),
		Result{Done, uint64(id)}, Result{RefusedName, uint64(id)}, Result{Done, uint64(id + 1)})
	if g := group(t, c, id); c.View().ReplicationOf(&g) != 1 || g.Name != "" || g.Tenant != 0 {
		t.Errorf("the row is %+v", g)
	}

	ofKeyspaceKind := named("b")
	ofKeyspaceKind.Kind = KeyspaceKind
	for _, invalid := range []Change{
		named("a\nb"),
		ofKeyspaceKind,
		CreateGroup{Voters: nodes(1), Replication: 1},
		SetGroupSettings{ID: id, Was: GroupSettings{Replication: 1}, Settings: GroupSettings{ReadReplicas: 1}},
		AssignShards{Claims: []Claim{{0, 9, id}}},
	} {
		if r := apply(t, c, 1, invalid)[0]; r.Outcome != RefusedInvalid {
			t.Errorf("%+v: %v", invalid, r.Outcome)
		}
	}

	before := c.View()
	resize := SetGroupSettings{ID: id + 2, Settings: GroupSettings{Replication: 2}}
	wantOutcomes(t, apply(t, c, 1, DeleteGroup{ID: id}, named("n"), resize), Done, Done, Done)
	old, _ := before.NamedGroup("n")
	now, _ := c.View().NamedGroup("n")
	if old != id || now != id+2 {
		t.Errorf("the name had group %d and has %d, want %d and %d", old, now, id, id+2)
	}

	joined, err := ReadShared(c.View().AppendShared(nil))
	must(t, err)
	if got, _ := joined.NamedGroup("n"); got != now {
		t.Errorf("a joiner finds group %d, want %d", got, now)
	}
	wantRoundTrips(t, c, path)
}

func TestNamedGroupNeedsLevel11(t *testing.T) {
	if needed, _ := LevelOf(named("n")); needed != level.Version11 {
		t.Errorf("the command needs level %d", needed)
	}
	c, _ := atLevel(t, level.Version10)
	wantOutcomes(t, apply(t, c, 1, named("n")), RefusedInvalid)
}

// No change of the index may reach an earlier view, or make it differ from one that is built anew.
func TestNameIndexMatchesTheRows(t *testing.T) {
	c, _ := atLevel(t, level.Version11)
	random := rand.New(rand.NewPCG(1, 2))
	views := []*View{c.View()}
	for range 300 {
		last := views[len(views)-1]
		name := fmt.Sprint(random.IntN(200))
		var change Change = named(name)
		if id, found := last.NamedGroup(name); found {
			change = DeleteGroup{ID: id}
		}
		at := last.Applied + 1
		next, _, err := last.After(at, []Command{{Index: at, Term: 1, Data: change.Append(nil)}})
		must(t, err)
		views = append(views[max(len(views)-2, 0):], &next)

		for _, v := range views {
			if !reflect.DeepEqual(v.PlainNames, plainNamesOf(v.Groups)) {
				t.Fatalf("after %+v, the index of the view at %d differs from its rows", change, v.Applied)
			}
		}
	}
}
