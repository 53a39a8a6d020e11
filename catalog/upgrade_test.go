package catalog

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func register(id wire.NodeID, version string) Change {
	return RegisterNode{ID: id, Generation: 5, Addr: "a:1", Version: version}
}

func TestUpgradeWaitsForEveryNodeAndRejectsOlderOnes(t *testing.T) {
	c, _ := bootstrapped(t)
	later := MarkVersion("v3")
	apply(t, c, 1, register(1, later), register(2, later), register(2, "v2"), ListNode{ID: 9, Addr: "a:9"})
	wantResults(
		t,
		apply(t, c, 1, Upgrade{}, register(2, later), Upgrade{}),
		Result{RefusedVersion, 2},
		Result{Done, 5},
		Result{RefusedVersion, 3},
	)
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

// Each version refuses the formats above its own: 4 for version 0.2, 5 for 0.3, 6 for 0.4, 7 for
// 0.5, 8 for 0.6, 9 for 0.7, 10 for 0.8, 11 for 0.9, and 12 for 0.10.
func TestLevelIsCarriedInTheFormat(t *testing.T) {
	wantFormatAfter(t, Upgrade{Seen: nodes(1, 2, 3)}, level.Tenants, 5)
	wantFormatAfter(t, RaiseLevel{To: level.Numbered, Founders: nodes(1, 2, 3)}, level.Numbered, 6)
	wantFormatAfter(t, RaiseLevel{To: level.Version05, Founders: nodes(1, 2, 3)}, level.Version05, 7)
	wantFormatAfter(t, RaiseLevel{To: level.Version06, Founders: nodes(1, 2, 3)}, level.Version06, 8)
	wantFormatAfter(t, RaiseLevel{To: level.Version07, Founders: nodes(1, 2, 3)}, level.Version07, 9)
	wantFormatAfter(t, RaiseLevel{To: level.Version08, Founders: nodes(1, 2, 3)}, level.Version08, 10)
	wantFormatAfter(t, RaiseLevel{To: level.Version09, Founders: nodes(1, 2, 3)}, level.Version09, 11)
	wantFormatAfter(t, RaiseLevel{To: level.Version10, Founders: nodes(1, 2, 3)}, level.Version10, 12)
	wantFormatAfter(t, RaiseLevel{To: level.Version11, Founders: nodes(1, 2, 3)}, level.Version11, 13)
}

func wantFormatAfter(t *testing.T, rise Change, to Level, want uint64) {
	c, path := bootstrapped(t)
	for _, change := range []Change{rise, register(1, MarkVersion("")), keyspace("a")} {
		apply(t, c, 1, change)
		v := c.View()
		shared, state := v.AppendShared(nil), stateOf(t, v)
		joined, err := ReadShared(shared)
		must(t, err)
		saved, err := ReadState(v.Applied, bytes.NewReader(state))
		must(t, err)
		if joined.Level() != to || saved.Level() != to || joined.Digest() != v.Digest() ||
			saved.Digest() != v.Digest() {
			t.Errorf("after %T: level for a joiner: %v, in a snapshot: %v, or a digest differs",
				change, joined.Level(), saved.Level())
		}

		for _, b := range [][]byte{shared, state} {
			r := wire.NewReader(b)
			r.ArrayLen(maxText)
			if format := r.Uint(); format != want || v.Format != want {
				t.Errorf("after %T: format %d, and %d in the file", change, format, v.Format)
			}
		}
	}
	wantRoundTrips(t, c, path)
}

// Each file is the catalog of a single node of that version, after `flotilla keyspace create team`.
// Those of 0.9 and 0.10 also have names that were given up.
func TestReleasedCatalogKeepsItsFormatUntilTheLevelRises(t *testing.T) {
	for _, release := range []struct {
		version string
		level   Level
		format  uint64
	}{
		{"0.4", level.Numbered, 6},
		{"0.5", level.Version05, 7},
		{"0.6", level.Version06, 8},
		{"0.7", level.Version07, 9},
		{"0.8", level.Version08, 10},
		{"0.9", level.Version09, 11},
		{"0.10", level.Version10, 12},
	} {
		t.Run(release.version, func(t *testing.T) {
			path := unpackCatalog(t, "testdata/catalog-"+release.version+".db.gz")
			c := open(t, path, Options{})
			node := c.View().Topology.Nodes[0]
			upgraded := RegisterNode{
				ID:         node.ID,
				Generation: node.Generation,
				Addr:       node.Addr,
				Version:    MarkVersion("0.11"),
			}

			for _, step := range []struct {
				change Change
				level  Level
				format uint64
			}{
				{RaiseLevel{To: level.Top}, release.level, release.format},
				{upgraded, release.level, release.format},
				{RaiseLevel{To: level.Top}, level.Version11, 13},
			} {
				apply(t, c, 1, step.change)
				v := c.View()
				_, found := v.Keyspace("team")
				if !found || v.Level() != step.level || v.Format != step.format {
					t.Fatalf("after %+v: level %d, format %d, keyspaces %v", step.change, v.Level(), v.Format, v.Names)
				}
			}
			wantRoundTrips(t, c, path)
		})
	}
}

// unpackCatalog writes a compressed catalog file to a temporary directory, and returns its path.
func unpackCatalog(t *testing.T, fixture string) string {
	t.Helper()
	packed, err := os.ReadFile(fixture)
	must(t, err)
	r, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	content, err := io.ReadAll(r)
	must(t, err)

	path := filepath.Join(t.TempDir(), "catalog.db")
	must(t, os.WriteFile(path, content, 0o600))
	return path
}

func TestRaiseLevelWaitsForEveryNodeAndRejectsOlderOnes(t *testing.T) {
	releases := []string{
		"0.3+born+c5", "0.4+l4+born+c5", "0.5+l5+born+c5", "0.6+l6+born+c5", "0.7+l7+born+c5", "0.8+l8+born+c5",
		"0.9+l9+born+c5", "0.10+l10+born+c5",
	}
	for _, older := range releases {
		t.Run(older, func(t *testing.T) { wantRaiseLevelToReject(t, older) })
	}
}

func wantRaiseLevelToReject(t *testing.T, older string) {
	c, _ := bootstrapped(t)
	this, raise := MarkVersion("0.11"), RaiseLevel{To: level.Top}
	apply(t, c, 1, register(1, this), register(2, this), register(3, this), register(2, older))
	wantResults(t, apply(t, c, 1, raise, register(2, this)), Result{RefusedVersion, 2}, Result{Done, 5})
	lateBootstrap := RaiseLevel{To: level.Top, Founders: nodes(1, 2, 3)}
	wantResults(
		t,
		apply(t, c, 1, lateBootstrap, raise, raise, Upgrade{}),
		Result{Unchanged, 0},
		Result{Done, 0},
		Result{Unchanged, 0},
		Result{Unchanged, 0},
	)
	joiner := AdmitNode{ID: 9, Generation: 5, Addr: "a:9", Version: older}
	refused := Result{RefusedVersion, 5}
	wantResults(t, apply(t, c, 1, register(3, older), joiner, ReplaceNode{joiner}), refused, refused, refused)
	if _, err := Encode(RaiseLevel{To: level.Top + 1}); err == nil {
		t.Error("a rise to an unknown level can be read")
	}
}

// Version 0.3 stores a version as it came, and its catalog must stay equal to this one's.
func TestVersionsAreStoredAsTheyCame(t *testing.T) {
	long := new(View).VersionToRegister(MarkVersion(strings.Repeat("v", maxVersion)))
	if !ValidVersion(long) || !strings.HasSuffix(long, "+born+c5") {
		t.Errorf("version 0.3 would not take %q", long)
	}
	for version, want := range map[string]Level{
		"": 2, "v+l4": 2, "v+c5": 3, "v+born+c5": 3, "v+l4+c5": 4, "+l4+born+c5": 4, "v+l4+l17+c5": 17, long: level.Top,
		"v+l04+c5": 3, "v+l+c5": 3, "v+l0+c5": 3, "v+l3+c5": 3, "v+l256+c5": 3, "v+linux+c5": 3,
	} {
		var n Node
		n.parseVersion(version)
		if n.Level() != want || n.Registered() != version {
			t.Errorf("%q has level %d, want %d, and is stored as %q", version, n.Level(), want, n.Registered())
		}
	}
}

func TestEveryCommandAndFieldNamesItsLevel(t *testing.T) {
	var visit func(reflect.Type)
	visit = func(record reflect.Type) {
		switch record.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array:
			visit(record.Elem())
		case reflect.Struct:
			for field := range record.Fields() {
				if _, listed := level.OfField(record, field); !listed {
					t.Errorf("the field %s.%s has no level in internal/format/level/table.go",
						record.Name(), field.Name)
				}
				visit(field.Type)
			}
		}
	}
	state := &View{Born: true, UsesKeyspaces: true}
	visit(reflect.TypeFor[View]())
	for _, key := range state.allKeys() {
		visit(reflect.TypeOf(state.fieldsOfRecord(key)))
	}

	for _, read := range readers {
		command := reflect.TypeOf(read(wire.NewReader(nil), 0))
		if _, listed := level.OfCommand(command.Name()); !listed {
			t.Errorf("the command %s has no level in internal/format/level/table.go", command.Name())
		}
		visit(command)
	}
}

func TestCommandHasTheLevelOfItsNewestField(t *testing.T) {
	for want, c := range map[Level]Change{1: EndImport{ID: 1}, 2: keyspace("a"), 3: EndImport{ID: 1, Until: 1}} {
		if got, _ := LevelOf(c); got != want {
			t.Errorf("%+v has level %d, want %d", c, got, want)
		}
	}
}
