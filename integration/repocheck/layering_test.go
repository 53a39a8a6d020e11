package repocheck_test

import (
	"go/ast"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// layers lists the folders from the bottom up, as ARCHITECTURE.md shows them. A package belongs to
// the longest entry that contains it, and may import only its own layer and those below. The entry
// "." is the root package alone.
var layers = []struct {
	name    string
	folders []string
}{
	{"the ground", []string{"internal/util", "internal/sys", "internal/format", "raft/wire", "docs"}},
	{"the engine", []string{"raft", "quictransport", "epoch", "snapshotstream", "catalog"}},
	{"shared by nodes and commands", []string{"internal/admin", "client/protocol"}},
	{"the host", []string{"internal/host"}},
	{"the library's API", []string{".", "internal/inside"}},
	{"machines and clients", []string{"mvcc", "kv", "client", "salvage"}},
	{"what a node serves", []string{"server"}},
	{"the programs' logic", []string{"internal/node", "internal/operator"}},
	{"programs", []string{"cmd", "deploy", "examples"}},
	{"tests", []string{"integration", "scripts", "internal/testutil", "server/etcd/etcdtest"}},
}

// layerOf returns the index in layers of a package, or -1.
func layerOf(pkg string) int {
	layer, longest := -1, 0
	for i, l := range layers {
		for _, folder := range l.folders {
			if (pkg == folder || strings.HasPrefix(pkg, folder+"/")) && len(folder) > longest {
				layer, longest = i, len(folder)
			}
		}
	}
	return layer
}

func TestImportsPointDown(t *testing.T) {
	for _, f := range sources(t) {
		from := layerOf(f.pkg())
		if from < 0 {
			t.Errorf("%s is in no layer: choose one of the folders in integration/repocheck/layering_test.go", f.path)
		}
		if from < 0 || f.isTest() {
			continue
		}
		for _, imp := range f.ast.Imports {
			if to, ours := ourPackage(strings.Trim(imp.Path.Value, `"`)); ours && layerOf(to) > from {
				t.Errorf("%s (%s) imports %s (%s), which is above it",
					f.path, layers[from].name, to, layers[layerOf(to)].name)
			}
		}
	}
}

// The table in ARCHITECTURE.md is where a reader finds the layer of a folder.
func TestArchitectureShowsTheLayers(t *testing.T) {
	_, section, _ := strings.Cut(read(t, "ARCHITECTURE.md"), "\n## Layers\n")
	_, table, _ := strings.Cut(section, "|---|---|---|\n")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := strings.Split(table, "\n")
	if len(rows) != len(layers) {
		t.Fatalf("the table has %d rows for %d layers", len(rows), len(layers))
	}
	slices.Reverse(rows)
	for i, row := range rows {
		cells := strings.Split(row, "|")
		var folders []string
		for _, span := range codeSpan.FindAllString(cells[2], -1) {
			folders = append(folders, strings.Trim(span, "`/"))
		}
		if name := strings.TrimSpace(cells[1]); name != layers[i].name || !slices.Equal(folders, layers[i].folders) {
			t.Errorf("the table shows %s %q, want %s %q", name, folders, layers[i].name, layers[i].folders)
		}
	}
}

// Each of the backup's packages imports only those listed for it (server/backup/DESIGN.md). Above
// all, the jobs of a node stay clear of package read, which restores and purges.
func TestTheBackupsPackagesKeepTheirOrder(t *testing.T) {
	const folder = "server/backup/internal/"
	mayImport := map[string][]string{
		"contents": {"storage", "records"},
		"read":     {"storage", "records", "contents"},
		"local":    {"storage", "records", "contents"},
		"progress": {"storage", "records", "contents", "local"},
		"timeline": {"storage", "records", "contents", "local", "progress"},
		"ship":     {"storage", "records", "contents", "local", "progress", "timeline"},
	}
	for _, f := range sources(t) {
		from, isPart := strings.CutPrefix(f.pkg(), folder)
		if !isPart || f.isTest() {
			continue
		}
		for _, imp := range f.ast.Imports {
			to, isPart := strings.CutPrefix(strings.Trim(imp.Path.Value, `"`), "flotilla/"+folder)
			if isPart && !slices.Contains(mayImport[from], to) {
				t.Errorf("%s imports %s, but may import only %q of the backup's packages", f.path, to, mayImport[from])
			}
		}
	}
}

// ourPackage returns an import path relative to the module's root.
func ourPackage(imp string) (string, bool) {
	if imp == "flotilla" {
		return ".", true
	}
	return strings.CutPrefix(imp, "flotilla/")
}

// The packages that must be pure functions of their inputs import no clock, no scheduler and
// no I/O.
func TestPurePackages(t *testing.T) {
	pure := []string{
		"raft", "mvcc/watch", "raft/quorum", "raft/progress", "raft/membership", "raft/wire",
		"catalog/placement", "internal/util/assert", "raft/voters", "internal/admin/heartbeat",
	}
	forbidden := []string{
		"time", "os", "io/fs", "net", "log", "log/slog", "sync", "sync/atomic", "context", "runtime", "crypto/rand",
	}
	for _, f := range sources(t) {
		if f.isTest() || !slices.Contains(pure, f.pkg()) {
			continue
		}
		for _, imp := range f.ast.Imports {
			if p := strings.Trim(imp.Path.Value, `"`); slices.Contains(forbidden, p) {
				t.Errorf("%s imports %s: the core has no clock, no goroutine and no I/O", f.path, p)
			}
		}
		ast.Inspect(f.ast, func(n ast.Node) bool {
			if g, ok := n.(*ast.GoStmt); ok {
				t.Errorf("%s: a goroutine in a pure package", fset.Position(g.Pos()))
			}
			return true
		})
	}
}

// Programs that embed flotilla do not pay for etcd's API.
func TestEmbeddersCompileNoGRPC(t *testing.T) {
	list := exec.CommandContext(
		t.Context(),
		"go",
		"list",
		"-deps",
		".",
		"./client",
		"./kv",
		"./server",
		"./server/metrics",
		"./salvage",
		"./mvcc/...",
	)
	list.Stderr = t.Output()
	out, err := list.Output()
	packages := strings.Fields(string(out))
	if err != nil || !slices.Contains(packages, "go.etcd.io/bbolt") {
		t.Fatalf("go list names %d packages: %v", len(packages), err)
	}

	for _, p := range packages {
		if strings.Contains(p, "grpc") || strings.HasPrefix(p, "go.etcd.io/etcd/") {
			t.Errorf("embedders would compile %s", p)
		}
	}
}

// The folder raft holds Raft: whatever needs whole nodes lives in integration.
func TestRaftKnowsNothingOfNodes(t *testing.T) {
	for _, f := range sources(t) {
		if !strings.HasPrefix(f.path, "raft/") {
			continue
		}
		for _, imp := range f.ast.Imports {
			to, ours := ourPackage(strings.Trim(imp.Path.Value, `"`))
			top, _, _ := strings.Cut(to, "/")
			if ours && !slices.Contains([]string{"raft", "internal", "snapshotstream"}, top) {
				t.Errorf("%s imports %s", f.path, to)
			}
		}
	}
}

// The root package reaches keyspaces through internal/host/hooks. A program without keyspaces
// compiles only two formats of mvcc: the commands that hooks writes, and the state whose revision
// Restore can raise.
func TestRootImportsNothingOfMVCC(t *testing.T) {
	for _, f := range sources(t) {
		for _, imp := range f.ast.Imports {
			if f.pkg() == "." && strings.HasPrefix(imp.Path.Value, `"flotilla/mvcc`) {
				t.Errorf("%s imports %s: declare what it needs in internal/host/hooks", f.path, imp.Path.Value)
			}
		}
	}
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	check(t, err)
	for p := range strings.FieldsSeq(string(out)) {
		if strings.HasPrefix(p, "flotilla/mvcc") && p != "flotilla/internal/format/mvccwire" && p != "flotilla/internal/format/state" {
			t.Errorf("the root package depends on %s", p)
		}
	}
}
