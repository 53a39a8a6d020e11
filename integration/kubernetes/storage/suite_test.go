//go:build manual

package storage

import (
	"cmp"
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/integration/internal/testbed"
	"flotilla/integration/internal/upstream"
	"flotilla/internal/testutil/testenv"
)

var only = flag.String("only", "", "run only those of Kubernetes' top-level tests that match this regular expression")

const module = "k8s.io/apiserver"

// suite is the tests of one package below pkg/storage.
type suite struct {
	name string
	// progress is the nodes' interval of progress notifications.
	progress string
}

var suites = []suite{
	// Two subtests wait for a notification that they have not requested.
	{name: "etcd3", progress: "1s"},
	// The watch cache requests its notifications. Frequent ones would hide an unanswered request.
	{name: "cacher", progress: "10m"},
	{name: "cacher/delegator", progress: "10m"},
}

func TestKubernetesOwnSuites(t *testing.T) {
	// Unlike go list -m, this downloads the module if it is missing.
	source := upstream.Output(t, "go", "list", "-f", "{{.Module.Dir}}", module+"/pkg/storage")
	overlay := writeOverlay(t, source)
	ran := false
	for _, s := range suites {
		t.Run(s.name, func(t *testing.T) {
			binary := s.build(t, overlay)
			tests := listTests(t, binary)
			if len(tests) == 0 && *only != "" {
				t.Skipf("no test matches %q", *only)
			}

			// The passes run one after the other, because the tests have short waits of their own.
			for _, pass := range []string{"replicas", "no-replica"} {
				t.Run(pass, func(t *testing.T) {
					ran = true
					c := startCluster(t, s.progress, pass == "replicas")
					log := run(t, c, binary, filepath.Join(source, "pkg/storage", s.name))
					upstream.Parse(log, tests).Judge(t, differences[s.name], *only == "")

					used := c.audit(t)
					t.Logf("%d tests used %d keyspaces, and wrote to %d", used.tests, used.keyspaces, used.written)
					if used.written == 0 {
						t.Error("no test has written to a keyspace")
					}
				})
			}
		})
	}
	if !ran {
		t.Error("none of Kubernetes' tests ran")
	}
}

// writeOverlay returns a file for -overlay, under which the module is found in testdata/apiserver
// and has our testserver.
func writeOverlay(t *testing.T, source string) string {
	here, err := os.Getwd()
	must(t, err)
	shown := filepath.Join(here, "testdata/apiserver")
	files := map[string]string{}
	must(t, fs.WalkDir(os.DirFS(source), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			files[filepath.Join(shown, path)] = filepath.Join(source, path)
		}
		return err
	}))

	// If Kubernetes renames this file, ours collides with it and the build fails.
	theirs := filepath.Join(shown, "pkg/storage/etcd3/testserver/test_server.go")
	files[theirs] = filepath.Join(here, "testdata/testserver.go")

	goMod := filepath.Join(here, "../go.mod")
	text, err := os.ReadFile(goMod)
	must(t, err)
	files[goMod] = writeFile(t, "go.mod", string(text)+"\nreplace "+module+" => ./storage/testdata/apiserver\n")

	text, err = json.Marshal(map[string]any{"Replace": files})
	must(t, err)
	return writeFile(t, "overlay.json", string(text))
}

// build compiles the suite's tests, and returns the path of their program.
func (s suite) build(t *testing.T, overlay string) string {
	binary := filepath.Join(t.TempDir(), filepath.Base(s.name)+".test")
	pkg := module + "/pkg/storage/" + s.name
	upstream.Output(t, "go", "test", "-c", "-vet=off", "-ldflags=-s", "-overlay", overlay, "-o", binary, pkg)
	return binary
}

// listTests returns the top-level tests that are to run, without the benchmarks.
func listTests(t *testing.T, binary string) (tests []string) {
	for name := range strings.FieldsSeq(upstream.Output(t, binary, "-test.list", cmp.Or(*only, "."))) {
		if strings.HasPrefix(name, "Test") {
			tests = append(tests, name)
		}
	}
	return tests
}

// run runs the tests in dir, where they find their fixtures, and returns their output.
func run(t *testing.T, c *cluster, binary, dir string) string {
	cmd := exec.CommandContext(t.Context(), binary, "-test.v=test2json", "-test.timeout=10m", "-test.run="+*only)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), c.environment()...)
	log, err := cmd.CombinedOutput()
	must(t, os.WriteFile(filepath.Join(c.Dir, "tests.log"), log, 0o600))
	// The code 1 says that a test has failed, which may be a listed difference.
	if err != nil && testbed.ExitCode(err) != 1 {
		t.Errorf("the tests ended with %v:\n%s", err, log[max(0, len(log)-4096):])
	}
	return string(log)
}

func writeFile(t *testing.T, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

var must = testenv.Must
