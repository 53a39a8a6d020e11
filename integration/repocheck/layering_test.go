package repocheck_test

import (
	"go/ast"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// layers lists the folders from the bottom up, as docs/internals/architecture.md draws them. A
// package belongs to the longest entry that contains it, and may import only its own layer and
// those below.
var layers = []struct {
	name    string
	folders []string
}{
	{"utilities", []string{"internal/util"}},
	{"system", []string{"internal/sys"}},
	{"formats", []string{
		"internal/format", "raft/wire", "epoch", "kv/kvwire", "mvcc/mvccwire", "mvcc/state",
		"internal/link/linkwire", "docs",
		"internal/testutil/crashpoint",
	}},
	{"parts", []string{
		"raft", "quictransport", "snapshotstream", "catalog", "client/protocol", "internal/cluster",
		"internal/replica", "internal/tenant", "internal/admin/remarks",
		"internal/node/hooks", "internal/node/nodelog", "internal/admin/ops", "internal/testutil/probe",
		"internal/recovery", "internal/status/diagnose", "internal/status/findings", "internal/status/serving",
		"internal/status/selection",
	}},
	{"host", []string{"."}},
	{"services", []string{
		"mvcc", "kv", "client", "server", "salvage",
		"internal/admin", "internal/helm", "internal/link", "internal/workload",
		"internal/recovery/asidesave", "internal/recovery/clusterrestore", "internal/recovery/disaster",
		"internal/recovery/keyspacerestore",
		"internal/status", "internal/status/findings/emit",
	}},
	{"programs", []string{"internal/node", "cmd", "deploy", "examples"}},
	{"tests", []string{"integration", "scripts", "internal/testutil", "server/etcd/etcdtest", "server/backup/internal/s3test"}},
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

// The picture in the architecture page is where a reader finds a package and its layer.
func TestPictureShowsEveryPackageInItsLayer(t *testing.T) {
	page, err := os.ReadFile("docs/internals/architecture.md")
	check(t, err)
	_, section, _ := strings.Cut(string(page), "\n## Packages\n")
	drawn, layer, parent := map[string]bool{}, len(layers)-1, ""
	for word := range strings.FieldsSeq(strings.Split(section, "```")[1]) {
		switch pkg := path.Join(parent, word); {
		case strings.HasPrefix(word, "--"):
			layer, parent = layer-1, ""
		case strings.HasSuffix(word, "/"):
			parent = word
		case parent != "": // otherwise it is the layer's name
			if files, _ := filepath.Glob(pkg + "/*.go"); len(files) == 0 || layerOf(pkg) != layer {
				t.Errorf("the picture has %s among the %s, where no such package is", pkg, layers[layer].name)
			}
			drawn[pkg] = true
		}
	}

	for _, f := range sources(t) {
		if !drawn[f.pkg()] {
			t.Errorf("the picture lacks %s", f.pkg())
			drawn[f.pkg()] = true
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
		"catalog/placement", "internal/util/assert", "internal/cluster/voters",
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

// The root package reaches keyspaces through internal/node/hooks. A program without keyspaces
// compiles only two formats of mvcc: the commands that hooks writes, and the state whose revision
// Restore can raise.
func TestRootImportsNothingOfMVCC(t *testing.T) {
	for _, f := range sources(t) {
		for _, imp := range f.ast.Imports {
			if f.pkg() == "." && strings.HasPrefix(imp.Path.Value, `"flotilla/mvcc`) {
				t.Errorf("%s imports %s: declare what it needs in internal/node/hooks", f.path, imp.Path.Value)
			}
		}
	}
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	check(t, err)
	for p := range strings.FieldsSeq(string(out)) {
		if strings.HasPrefix(p, "flotilla/mvcc") && p != "flotilla/mvcc/mvccwire" && p != "flotilla/mvcc/state" {
			t.Errorf("the root package depends on %s", p)
		}
	}
}
