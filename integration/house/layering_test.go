package house_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// storeys is the map of the house: a package may import only packages of a lower storey
// (docs/internals/architecture.md). A package that is not listed fails the test, so that nobody adds a room without
// saying where it stands.
var storeys = map[string]int{
	"internal/bulk":      -2,
	"internal/level":     -2,
	"internal/writeback": -2,

	"internal/gobuild":          -1,
	"internal/crashpoint":       -1,
	"internal/uncached":         -1,
	"internal/uncached/rottest": -1,
	"internal/treetest":         -1,
	"internal/etcdfield":        -1,
	"internal/ownfield":         -1,
	"internal/bell":             -1,
	"internal/revisions":        -1,
	"internal/highest":          -1,
	"internal/contention":       -1,
	"internal/stack":            -1,
	"internal/tcpsock":          -1,
	"internal/pause":            -1,
	"raft/wire":                 -1,

	"internal/beat":       0,
	"internal/assert":     0,
	"internal/atomicfile": 0,
	"internal/budget":     0,
	"internal/fair":       0,
	"internal/resources":  0,
	"internal/crowd":      0,
	"internal/diskspace":  0,
	"internal/eventlog":   0,
	"internal/fanout":     0,
	"internal/latency":    0,
	"internal/leak":       0,
	"internal/pace":       0,
	"epoch":               0,
	"internal/record":     0,
	"mvcc/mvccwire":       0,
	"mvcc/internal/tree":  0,
	"internal/abspath":    0,
	"internal/guard":      0,
	"internal/counting":   0,
	"internal/simtcp":     0,
	"internal/sized":      0,
	"internal/secretfile": 0,
	"internal/httplimit":  0,
	"internal/voters":     0,
	"internal/udpsock":    0,
	"internal/udpaddr":    0,
	"internal/logpipe":    0,
	"internal/findings":   0,
	"docs":                0,
	"internal/visible":    0,

	"kv/kvwire":              1,
	"internal/linkwire":      1,
	"mvcc/state":             1,
	"internal/prefixes":      1,
	"internal/filesize":      2,
	"internal/mending":       2,
	"mvcc/expiry":            2,
	"mvcc/etcdfile":          2,
	"mvcc/watch":             2,
	"raft/quorum":            1,
	"raft/progress":          1,
	"raft/membership":        1,
	"catalog":                1,
	"catalog/starts":         1,
	"quictransport/framing":  1,
	"quictransport/pki":      1,
	"raft/logstore/boltfile": 0,
	"raft/logstore/journal":  1,
	"snapshotstream":         1,
	"internal/calls":         1,
	"internal/testenv":       1,

	"internal/binding":         2,
	"internal/retention":       2,
	"internal/callers":         2,
	"internal/source":          2,
	"internal/workload":        2,
	"internal/revocation":      2,
	"internal/calls/callstest": 2,
	"catalog/birth":            2,
	"catalog/restore":          3,
	"internal/ops":             3,
	"catalog/steward":          3,
	"catalog/placement":        2,
	"internal/peek":            2,
	"raft/logstore":            2,
	"quictransport":            2,
	"raft":                     2,

	"snapshotstream/archive":      2,
	"snapshotstream/courier":      3,
	"snapshotstream/snapshottest": 2,

	"internal/crosscheck":               3,
	"raft/multiraft":                    3,
	"internal/scrub":                    3,
	"raft/logstore/journal/journaltest": 2,
	"raft/logstore/logstoretest":        3,
	"quictransport/quictest":            3,

	"internal/probe":             4,
	"internal/closing":           4,
	"internal/peeraddr":          4,
	"internal/nodelog":           4,
	"internal/custody":           4,
	"internal/restorenotes":      4,
	"internal/hooks":             4,
	"internal/reclaim":           4,
	"internal/relay":             4,
	"internal/recovery":          4,
	"internal/repair":            4,
	"raft/multiraft/machinetest": 5,
	"integration/hostsim/replay": 3,
	"raft/rafttest":              4,
	"client/protocol":            4,

	".":                        5,
	"internal/voters/reported": 5,
	"integration/fencemodel":   5,
	"raft/rafttest/script":     5,

	"kv":                6,
	"kv/ledger":         6,
	"mvcc":              6,
	"salvage":           6,
	"client":            6,
	"internal/activity": 6,
	"server/survey":     6,
	"server/metrics":    6,
	"server/audit":      6,

	"integration/hostsim/check": 7,
	"integration/hostsim/depot": 7,
	"server":                    7,
	"server/keyspaces":          7,

	"cmd/flotilla/internal/autopsy":    7,
	"cmd/flotilla/internal/progress":   7,
	"cmd/flotilla/internal/manual":     7,
	"cmd/flotilla/internal/escape":     7,
	"server/backup/bucket":             1,
	"server/backup":                    8,
	"server/backup/internal/s3test":    2,
	"internal/textfile":                0,
	"cmd/flotilla/internal/timerslack": 7,
	"internal/units":                   0,
	"internal/yamlflags":               0,
	"internal/typo":                    0,
	"internal/kubeapi":                 7,

	"internal/bundle":         6,
	"internal/bundle/collect": 7,
	"internal/rehearsal":      6,
	"internal/declared":       7,

	"integration/hostsim": 8,

	"cmd/flotilla/internal/cmdline": 8,
	"internal/chart":                8,

	"internal/link":        8,
	"internal/linkadmin":   9,
	"server/etcd":          9,
	"internal/node":        10,
	"server/etcd/etcdtest": 11,

	"cmd/flotilla":                11,
	"internal/mutant/active":      0,
	"internal/mutant":             7,
	"internal/mutant/cmd/mutants": 8,
	"integration/hostsim/cmd/sim": 9,
	"integration/clustertest":     6,
	"examples/boltcounter":        6,
	"examples/counter":            6,
	"examples/service":            8,
	"examples/leader":             8,
	"examples/backup":             8,
	"integration/s3server":        0,
	"integration/house":           9,
	"integration/library":         9,
	"integration":                 9,
}

// sourceFile is one Go file of the module, parsed.
type sourceFile struct {
	path  string // slash-separated, from the module's root
	lines int
	ast   *ast.File
}

func (f sourceFile) pkg() string  { return path.Dir(f.path) }
func (f sourceFile) isTest() bool { return strings.HasSuffix(f.path, "_test.go") }

var fset = token.NewFileSet()

// parsed keeps the result of sources for the next test.
var parsed []sourceFile

// sources parses every Go file of this module; modules nested in it are not part of it.
func sources(t *testing.T) []sourceFile {
	t.Helper()
	if parsed != nil {
		return parsed
	}
	var files []sourceFile
	err := filepath.WalkDir(".", func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if p != "." && (strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || isModule(p)) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(p, ".go") {
			return nil
		}
		f, err := parser.ParseFile(fset, p, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files = append(files, sourceFile{path: filepath.ToSlash(p), lines: fset.File(f.FileStart).LineCount(), ast: f})
		return nil
	})
	if err != nil {
		t.Fatalf("read the module's sources: %v", err)
	}
	if len(files) == 0 {
		t.Fatal("no Go file found: this test would check nothing")
	}
	parsed = files
	return files
}

func isModule(dir string) bool {
	found, _ := filepath.Glob(filepath.Join(dir, "go.mod"))
	return len(found) > 0
}

// TestImportsPointDown holds the binding rule of the design: imports point to a lower storey only.
func TestImportsPointDown(t *testing.T) {
	seen := map[string]bool{}
	for _, f := range sources(t) {
		from, listed := storeys[f.pkg()]
		if !listed {
			t.Errorf("%s: package %q has no storey: add it to the map in integration/house/layering_test.go", f.path, f.pkg())
			continue
		}
		seen[f.pkg()] = true
		if f.isTest() {
			continue // a test may reach up: it stands outside the house
		}
		for _, imp := range f.ast.Imports {
			to, ours := ourPackage(strings.Trim(imp.Path.Value, `"`))
			if !ours {
				continue
			}
			if storey, ok := storeys[to]; !ok || storey >= from {
				t.Errorf("%s (storey %d) imports %s (storey %d): imports point down only", f.path, from, to, storey)
			}
		}
	}
	for _, pkg := range slices.Sorted(maps.Keys(storeys)) {
		if !seen[pkg] {
			t.Errorf("package %q is on the map but has no Go file", pkg)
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

// TestPurePackages keeps the wall between correctness and luck: what must be a pure function
// of its inputs imports no clock, no scheduler, no I/O.
func TestPurePackages(t *testing.T) {
	pure := []string{"raft", "mvcc/watch", "raft/quorum", "raft/progress", "raft/membership", "raft/wire", "catalog/placement", "internal/assert", "internal/voters"}
	forbidden := []string{"time", "os", "io/fs", "net", "log", "log/slog", "sync", "sync/atomic", "context", "runtime", "crypto/rand"}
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
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", ".", "./client", "./kv", "./server", "./server/metrics", "./salvage", "./mvcc/...")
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
			if top, _, _ := strings.Cut(to, "/"); ours && !slices.Contains([]string{"raft", "internal", "snapshotstream"}, top) {
				t.Errorf("%s imports %s", f.path, to)
			}
		}
	}
}

// The root package reaches keyspaces through internal/hooks. A program without keyspaces compiles only two formats of mvcc: the
// commands that hooks writes, and the state whose revision Restore can raise.
func TestRootImportsNothingOfMVCC(t *testing.T) {
	for _, f := range sources(t) {
		for _, imp := range f.ast.Imports {
			if f.pkg() == "." && strings.HasPrefix(imp.Path.Value, `"flotilla/mvcc`) {
				t.Errorf("%s imports %s: declare what it needs in internal/hooks", f.path, imp.Path.Value)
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
