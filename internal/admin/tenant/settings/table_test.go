package settings

import (
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// The catalog, the tables of levels and of properties, and the page of formats lie below this
// package, and cannot read its table. The tests in this file name each of them that lacks a
// setting.

// settingsOf returns what each example of s stores in the group g of fiveNodes.
func settingsOf(t *testing.T, s *Setting, id wire.GroupID) (all []catalog.GroupSettings) {
	t.Helper()
	v := fiveNodes()
	for _, example := range s.examples {
		g := v.Groups[id]
		if err := s.Set(v, &g, example); err != nil {
			t.Fatalf("table.go: the example of %s: %v", s.Name, err)
		}
		all = append(all, g.Settings)
	}
	return all
}

// ownGroup returns the group of fiveNodes that can have s.
func ownGroup(s *Setting) wire.GroupID {
	if s.Scope == Keyspace {
		return 1
	}
	return wire.MetadataGroup
}

// fieldsOf returns the fields of GroupSettings that hold s.
func fieldsOf(t *testing.T, s *Setting) (fields []reflect.StructField) {
	t.Helper()
	for _, w := range settingsOf(t, s, ownGroup(s)) {
		for field, value := range reflect.ValueOf(w).Fields() {
			if !value.IsZero() {
				fields = append(fields, field)
			}
		}
	}
	return fields
}

func TestEveryFieldOfSettingsHasARow(t *testing.T) {
	var covered []string
	for _, s := range table {
		if s.meaning == "" || len(fieldsOf(t, s)) == 0 {
			t.Errorf("table.go: %s needs a meaning, and an example that is not its default", s.Name)
		}
		for _, field := range fieldsOf(t, s) {
			covered = append(covered, field.Name)
		}
	}
	for field := range reflect.TypeFor[catalog.GroupSettings]().Fields() {
		if !slices.Contains(covered, field.Name) {
			t.Errorf("table.go: no example of any row sets GroupSettings.%s", field.Name)
		}
	}
	if !slices.IsSorted(Anywhere.names()) {
		t.Error("table.go: the rows are not sorted by name")
	}
}

func TestCatalogKnowsEverySetting(t *testing.T) {
	for _, s := range table {
		for _, w := range settingsOf(t, s, ownGroup(s)) {
			if w.IsZero() {
				t.Errorf("catalog/settings.go: GroupSettings.Equal overlooks %s", s.Name)
				continue
			}
			for _, g := range fiveNodes().Groups {
				isStored := outcomeOf(t, catalog.SetGroupSettings{ID: g.ID, Settings: w}) == catalog.Done
				if isStored != (s.Scope&ScopeOf(&g) != 0) {
					t.Errorf("catalog/settings.go: hasKeyspaceOnly or hasClusterOnly has another scope for %s", s.Name)
				}
			}
		}
	}
}

// outcomeOf returns the outcome of c in the catalog fiveNodes.
func outcomeOf(t *testing.T, c catalog.Change) catalog.Outcome {
	t.Helper()
	_, results, err := fiveNodes().After(1, []catalog.Command{{Index: 1, Term: 1, Data: c.Append(nil)}})
	if err != nil {
		t.Fatal(err)
	}
	r, err := catalog.ParseResult(results[0])
	if err != nil {
		t.Fatal(err)
	}
	return r.Outcome
}

func TestEverySettingNamesItsLevel(t *testing.T) {
	const file = "internal/format/level/table.go"
	for _, s := range table {
		if _, listed := level.OfSetting(s.Name); !listed {
			t.Errorf("%s: list %s under settings", file, s.Name)
		}
		for _, field := range fieldsOf(t, s) {
			if needed, listed := level.OfField(reflect.TypeFor[catalog.GroupSettings](), field); !listed || needed > s.Level() {
				t.Errorf("%s: list GroupSettings.%s under fields, at the level of %s", file, field.Name, s.Name)
			}
		}
	}
}

func TestEverySettingIsAProperty(t *testing.T) {
	const file = "internal/format/property/table.go"
	for scope, properties := range map[Scope]property.Table{Cluster: property.Cluster, Keyspace: property.Tenant} {
		for _, s := range scope.All() {
			p := properties.Find(s.Name)
			if p == nil {
				t.Errorf("%s: say what each recovery does to %s, for each of its scopes", file, s.Name)
				continue
			}
			for _, field := range fieldsOf(t, s) {
				if !slices.Contains(p.Fields, "Group.Settings."+field.Name) {
					t.Errorf("%s: %s lacks the field %s", file, s.Name, field.Name)
				}
			}
			if scope == Keyspace && !strings.HasSuffix(p.Dismiss, " "+s.Default()+"`") {
				t.Errorf("%s: the default of %s is %s", file, s.Name, s.Default())
			}
		}
	}
}

func TestPageOfFormatsHasEverySetting(t *testing.T) {
	const file = "catalog/FORMAT.md"
	page, err := os.ReadFile("../../../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(page), "\n| settings |")
	row, _, _ := strings.Cut(rest, "\n")
	for _, s := range table {
		if !strings.Contains(row, "`"+s.Name+"`") {
			t.Errorf("%s: the row of settings lacks `%s`", file, s.Name)
		}
	}
}

// A restore and a standby hand a setting on as its text, and an event names it.
func TestEverySettingSurvivesAsText(t *testing.T) {
	for _, g := range fiveNodes().Groups {
		for _, s := range ScopeOf(&g).All() {
			for _, w := range settingsOf(t, s, g.ID) {
				before, now := fiveNodes(), fiveNodes()
				now.Groups[g.ID].Settings = w
				text := s.Show(now, &now.Groups[g.ID])
				again := g
				if err := s.Set(before, &again, text); err != nil || !again.Settings.Equal(w) {
					t.Errorf("%s %s is read back as %+v: %v", s.Name, text, again.Settings, err)
				}
				if got := Changes(before, now, g.ID); got != s.Name+" "+text {
					t.Errorf("the change to %s %s reads %q", s.Name, text, got)
				}
			}
		}
	}
}

func TestKeyspaceOverridesTheClustersWriteRate(t *testing.T) {
	for _, c := range []struct {
		cluster, keyspace string
		want              uint64
	}{
		{"off", "default", 0},
		{"off", "2MiB/s", 2 << 20},
		{"1MiB/s", "default", 1 << 20},
		{"1MiB/s", "2MiB/s", 2 << 20},
		{"1MiB/s", "off", 0},
	} {
		v := fiveNodes()
		for i, value := range []string{c.cluster, c.keyspace} {
			if err := Anywhere.Find(WriteRate).Set(v, &v.Groups[i], value); err != nil {
				t.Fatal(err)
			}
		}
		if got := v.WriteRateOf(1); got != c.want {
			t.Errorf("%+v gives %d", c, got)
		}
	}
}
