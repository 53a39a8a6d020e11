package common

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/upstream"
	"flotilla/internal/testutil/testenv"
)

var (
	only   = flag.String("only", ".", "run only those of etcd's top-level tests that match this regular expression")
	shards = flag.Int("shards", 2, "how many clusters run side by side for each kind of keyspace; the tests mostly sleep")
)

// The kinds of keyspace.
const (
	open   = "open"
	closed = "closed"
)

func TestEtcdsOwnSuite(t *testing.T) {
	s := build(t)
	kinds := []string{closed, open}
	// a closed keyspace gets the same requests, with TLS and a check of each caller
	if testenv.Quick() {
		kinds = kinds[:1]
	}

	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			dir, err := os.MkdirTemp(testenv.FastDir(), "flotilla-etcd-")
			must(t, err)
			judge(t, s.run(t, kind, dir), kind)
			if t.Failed() {
				t.Logf("data and logs are kept in %s", dir)
				return
			}
			must(t, os.RemoveAll(dir))
		})
	}
}

// judge holds the results of one kind of keyspace against its list, and logs their counts.
func judge(t *testing.T, results upstream.Results, kind string) {
	list := differences
	if kind == closed {
		list = closedDifferences
	}
	results.Judge(t, list, *only == ".")
}

// suite is etcd's tests, compiled with our runner.
type suite struct {
	binary   string
	source   string // the tests find their fixtures from here
	flotilla string
	tests    []string
}

func build(t *testing.T) suite {
	// Unlike go list -m, this downloads the module if it is missing.
	source := upstream.Output(t, "go", "list", "-f", "{{.Dir}}", "go.etcd.io/etcd/tests/v3/common")
	files := map[string]string{}
	for _, dir := range []string{source, filepath.Join(source, "../framework/integration")} {
		entries, err := os.ReadDir(dir)
		must(t, err)
		for _, e := range entries {
			if name := e.Name(); filepath.Ext(name) == ".go" && name != "unit_test.go" {
				files[filepath.Join("testdata", filepath.Base(dir), name)] = filepath.Join(dir, name)
			}
		}
	}

	text, err := json.Marshal(map[string]any{"Replace": files})
	must(t, err)
	overlay := filepath.Join(t.TempDir(), "overlay.json")
	must(t, os.WriteFile(overlay, text, 0o600))

	s := suite{binary: filepath.Join(t.TempDir(), "common.test"), source: source}
	upstream.Output(t, "go", "test", "-c", "-vet=off", "-ldflags=-s", "-overlay", overlay, "-o", s.binary, "./testdata/common")
	s.flotilla, err = rig.Flotilla.Path()
	must(t, err)
	s.tests = strings.Fields(upstream.Output(t, s.binary, "-test.list", *only))
	if len(s.tests) == 0 {
		t.Fatalf("none of etcd's tests matches %q", *only)
	}
	return s
}

// run divides the tests among the shards, and returns the results by name.
func (s suite) run(t *testing.T, kind, dir string) upstream.Results {
	assigned := make([][]string, min(*shards, len(s.tests)))
	for i, name := range s.tests {
		assigned[i%len(assigned)] = append(assigned[i%len(assigned)], name)
	}
	parts := make(chan upstream.Results)
	for i, tests := range assigned {
		go func() { parts <- s.runShard(t, kind, filepath.Join(dir, fmt.Sprint("shard-", i)), tests) }()
	}
	results := upstream.Results{}
	for range assigned {
		maps.Copy(results, <-parts)
	}
	return results
}

// runShard runs tests one after another, in a process with a cluster of its own.
func (s suite) runShard(t *testing.T, kind, dir string, tests []string) upstream.Results {
	cmd := exec.CommandContext(t.Context(), s.binary, "-test.v=test2json", "-test.timeout=25m",
		"-test.run=^("+strings.Join(tests, "|")+")$", "-dir="+dir, fmt.Sprint("-closed=", kind == closed))
	cmd.Dir, cmd.Env = s.source, append(os.Environ(), "FLOTILLA_BIN="+s.flotilla)
	log, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() == 1 { // a test has failed, which may be a listed difference
		err = nil
	}
	if err := errors.Join(err, os.WriteFile(dir+".log", log, 0o600)); err != nil {
		t.Errorf("%s: %v; its output ends with:\n%s", dir, err, log[max(0, len(log)-4096):])
	}

	return upstream.Parse(string(log), tests)
}

var must = testenv.Must
