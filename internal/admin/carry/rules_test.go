package carry_test

import (
	"crypto/x509"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/format/level"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
	"flotilla/internal/host/bootstrap"
	"flotilla/raft/wire"
)

// leaves returns the fields of a struct. It goes down into the structs of the same package.
func leaves(prefix string, t reflect.Type) (names []string) {
	for _, f := range reflect.VisibleFields(t) {
		name := prefix + "." + f.Name
		if f.Type.Kind() == reflect.Struct && f.Type.PkgPath() == t.PkgPath() {
			names = append(names, leaves(name, f.Type)...)
		} else {
			names = append(names, name)
		}
	}
	return names
}

func TestEveryFieldHasARule(t *testing.T) {
	ruled := map[string]bool{}
	for _, table := range []property.Table{property.Tenant, property.Cluster} {
		var fields []string
		for _, p := range table {
			if slices.Contains(p.Rules[:], 0) || table.Find(p.Name) != p || (p.Back == "") != (p.Dismiss == "") {
				t.Errorf("%s lacks a rule or a command, or is there twice", p.Name)
			}
			for _, name := range p.Fields {
				ruled[name] = true
				if slices.Contains(fields, name) {
					t.Errorf("%s has two rules", name)
				}
				fields = append(fields, name)
			}
		}
	}

	for _, root := range []any{catalog.View{}, catalog.Group{}, catalog.Node{}, state.Head{}} {
		for _, name := range leaves(reflect.TypeOf(root).Name(), reflect.TypeOf(root)) {
			if !ruled[name] {
				t.Errorf("%s has no rule: add it to internal/format/property/table.go", name)
			}
			delete(ruled, name)
		}
	}
	if len(ruled) > 0 {
		t.Errorf("the table has fields that do not exist: %v", slices.Sorted(maps.Keys(ruled)))
	}
}

// filled returns a struct in which every field of the table is set. The values depend on n, and
// only an odd n sets booleans.
func filled[T any](table property.Table, n int) *T {
	s := new(T)
	for _, p := range table {
		for _, name := range p.Fields {
			steps := strings.Split(name, ".")
			if v := reflect.ValueOf(s).Elem(); v.Type().Name() == steps[0] {
				for _, step := range steps[1:] {
					v = v.FieldByName(step)
				}
				fill(v, n)
			}
		}
	}
	return s
}

func fill(v reflect.Value, n int) {
	switch kind := v.Kind(); {
	case v.CanInt():
		v.SetInt(int64(n))
	case v.CanUint():
		v.SetUint(uint64(n))
	case kind == reflect.Bool:
		v.SetBool(n%2 == 1)
	case kind == reflect.String:
		v.SetString(strings.Repeat("x", n))
	case kind == reflect.Struct:
		fill(v.Field(0), n)
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fallthrough
	default:
		fill(v.Index(0), n)
	}
}

// wantRules compares the result of a path with the table. Each argument lists the structs of
// one side.
func wantRules(t *testing.T, table property.Table, path property.Path, got, saved, live []any) {
	t.Helper()
	for _, p := range table {
		want, ruled := map[property.Rule]string{
			property.Live:    p.Value(live...),
			property.Saved:   p.Value(saved...),
			property.Dropped: "",
		}[p.Rules[path]]
		if p.Rules[path] == property.Newest {
			want, ruled = p.Value(live...), true
		}
		if ruled && p.Value(got...) != want {
			t.Errorf("path %d: %s is %q, want %q", path, p.Name, p.Value(got...), want)
		}
	}
}

func linked(s linkwire.State, url string) string {
	return string(linkwire.Link{State: s, Endpoints: []string{url}}.Append(nil))
}

func TestHeadsFollowTheRules(t *testing.T) {
	for path := property.FromBackup; path < property.Paths; path++ {
		saved := filled[state.Head](property.Tenant, 1)
		live := filled[state.Head](property.Tenant, 2)
		saved.Link, live.Link = linked(linkwire.Following, "saved"), linked(linkwire.Switched, "live")
		got, raised := *saved, false
		if path != property.OverLive {
			live = nil
		}

		o, err := carry.Head(path, &got, live, func(*state.Head) error {
			raised = true
			return nil
		})
		wantRules(t, property.Tenant, path, []any{&got}, []any{saved}, []any{live})
		follows := path == property.FromBackup || path == property.WholeCluster
		notes := 1
		if !follows {
			notes++ // the one on new leases
		}
		if err != nil || o.Follows != follows || raised == follows || len(o.Notes) != notes ||
			(o.LostSource == "saved") != (path == property.FreeName) {
			t.Errorf("path %d: %+v, raised %t: %v", path, o, raised, err)
		}
	}
}

func TestOnlyTheFenceOfALiveKeyspaceOutlastsARestore(t *testing.T) {
	fence, disagreement := state.Alarm{Member: 7, Type: 2}, state.Alarm{Type: 2}
	for alarm, want := range map[state.Alarm][]state.Alarm{
		fence:                {fence},
		disagreement:         nil,
		{Member: 7, Type: 1}: nil,
	} {
		var h state.Head
		o, err := carry.Head(
			property.OverLive,
			&h,
			&state.Head{Alarms: []state.Alarm{alarm}},
			func(*state.Head) error { return nil },
		)
		if err != nil || !slices.Equal(h.Alarms, want) || len(o.Notes) != len(want) {
			t.Errorf("%+v: the alarms are %+v, the notes %q: %v", alarm, h.Alarms, o.Notes, err)
		}
	}
}

// fullView returns a cluster at level 5 with every property set. Group 1 is its keyspace "a".
func fullView() *catalog.View {
	v := filled[catalog.View](property.Cluster, 1)
	meta := filled[catalog.Group](property.Cluster, 1)
	tenant := filled[catalog.Group](property.Tenant, 1)
	tenant.Deleted = false
	tenant.Spreading = false
	tenant.Name = "a"
	tenant.Kind = catalog.KeyspaceKind
	v.Finalized, v.Groups, v.Names, v.Imports = level.Version05, []catalog.Group{*meta, *tenant}, []catalog.Keyspace{{
		Name:  "a",
		Group: 1,
	}}, nil
	v.Topology.Nodes = []catalog.Node{{ID: 1, State: catalog.NodeActive, Zone: "z"}}
	return v
}

func after(t *testing.T, v *catalog.View, c catalog.Change) *catalog.View {
	t.Helper()
	next, results, err := v.After(v.Applied+1, []catalog.Command{{Index: v.Applied + 1, Data: c.Append(nil)}})
	if err != nil {
		t.Fatal(err)
	}
	if r, _ := catalog.ParseResult(results[0]); r.Outcome != catalog.Done {
		t.Fatalf("%+v: %v", c, r.Outcome)
	}
	return &next
}

func TestCatalogFollowsTheRules(t *testing.T) {
	old := fullView()
	old.Groups = append(old.Groups, catalog.Group{ID: 2, Kind: catalog.KeyspaceKind, Name: "next", Until: 1})
	old.Names = append(old.Names, catalog.Keyspace{Name: "next", Group: 2})
	plan := bootstrap.Refounding{
		Authority: &x509.Certificate{}, Nodes: map[wire.NodeID]string{1: "a:1"},
		Old: old,
	}
	_, restored := plan.Of(1)
	swapped := after(t, old, catalog.Swap{ID: 2, Old: 1, Name: "a", OldName: "was", Until: 1})
	for path, v := range map[property.Path]*catalog.View{
		property.InPlace:      after(t, old, catalog.Recover{Gone: []wire.NodeID{2}}),
		property.FromBackup:   swapped,
		property.OverLive:     swapped,
		property.WholeCluster: &restored,
	} {
		tenant := &v.Groups[slices.IndexFunc(v.Groups, func(g catalog.Group) bool { return g.Name == "a" })]
		wantRules(t, property.Tenant, path, []any{tenant}, []any{&old.Groups[1]}, []any{&old.Groups[1]})
		parts := func(v *catalog.View) []any { return []any{v, &v.Groups[0], &v.Topology.Nodes[0]} }
		wantRules(t, property.Cluster, path, parts(v), parts(old), parts(old))

		was := carry.ClusterValues(old)
		now := carry.ClusterValues(v)
		notes := strings.Join(carry.ClusterNotes(path, old), "\n")
		for name := range was {
			if (was[name] != now[name]) != strings.Contains(notes, "the "+name) {
				t.Errorf("path %d: %s was %q and is %q, and the notes are %q", path, name, was[name], now[name], notes)
			}
		}
	}
}

func TestRestoredClusterMissesItsBackup(t *testing.T) {
	old := fullView()
	old.Groups[0].Missing = nil
	old.Groups[0].Backup = catalog.Backup{To: "/a b", Recipients: []string{"age1k"}, KeepSeconds: 60, EverySeconds: 10}
	old.Groups[0].Standby = catalog.Standby{Of: []string{"https://a:2379"}, Except: []string{"x-*"}}
	plan := bootstrap.Refounding{Authority: &x509.Certificate{}, Old: old}
	_, v := plan.Of(1)
	r := carry.Reports(&v)
	if len(r) != 2 ||
		!strings.Contains(r[0].Next.String(), "backup configure --to '/a b' --keep 1m --every 10s --encrypt-to age1k`;") ||
		!strings.Contains(r[1].Next.String(), `standby: {of: ["https://a:2379"], except: ["x-*"]}`) {
		t.Errorf("%+v", r)
	}

	old.Finalized = level.Numbered // which cannot store it
	_, v = plan.Of(1)
	if v.Groups[0].Missing != nil {
		t.Errorf("at level 4: %+v", v.Groups[0].Missing)
	}
}

func TestAdviceAboutALostLinkCanBePasted(t *testing.T) {
	for source, want := range map[string]string{
		"https://[::1]:2379":                  "--from 'https://[::1]:2379'`",
		strings.Repeat("https://a:2379,", 30): "--from VALUE`",
	} {
		v := fullView()
		v.Groups[0].Missing = []catalog.Missing{{Keyspace: "a", Name: property.Link, Value: source}}
		if r := carry.Reports(v); len(r) != 1 || !strings.Contains(r[0].Next.String(), want) {
			t.Errorf("got %+v, want %s", r, want)
		}
	}
}

func TestRecoveryFromTheBackupDoesNotAbortASwitch(t *testing.T) {
	h := state.Head{Link: string(linkwire.Link{State: linkwire.Switching, Attempt: 7}.Append(nil))}
	o, err := carry.Head(property.FromBackup, &h, nil, nil)
	l, _ := linkwire.Read([]byte(h.Link))
	if err != nil || l.State != linkwire.Diverged || l.Attempt != 0 || l.Unlifted != nil || len(o.Notes) != 1 {
		t.Errorf("%+v, %+v: %v", l, o, err)
	}
}
