package restore

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// After a power cut the data directory is either complete or absent. Everything else is durable under its name before the
// catalog is renamed into place, and that rename is durable when Run returns.
func TestOrderOfNames(t *testing.T) {
	if dir := os.Getenv("FLOTILLA_TEST_RESTORE_DIR"); dir != "" {
		cfg := newTestCluster(t, 1).config(t, 1)
		cfg.Dir = dir
		_, err := Run(t.Context(), cfg)
		must(t, err)
		return
	}
	strace := testenv.RequireStrace(t)
	dir, trace := filepath.Join(t.TempDir(), "node"), filepath.Join(t.TempDir(), "trace")
	cmd := exec.Command(strace, "-f", "-y", "-s", "4096", "-o", trace, "-e", "trace=fsync,fdatasync,rename,renameat,renameat2", os.Args[0], "-test.run=^TestOrderOfNames$")
	cmd.Env = append(os.Environ(), "FLOTILLA_TEST_RESTORE_DIR="+dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the traced child: %v\n%s", err, out)
	}
	calls, err := os.ReadFile(trace)
	must(t, err)
	building := filepath.Join(dir, buildingName)
	named := func(name string) string { return `"` + filepath.Join(dir, name) + `"` }
	synced := func(path string) string { return "<" + path + ">" } // no more: "<unfinished ...>" follows where another thread came between
	for _, want := range []string{
		synced(dir), synced(filepath.Join(dir, "snap")), synced(filepath.Join(dir, "log")), synced(building), synced(dir), named(catalogName), synced(dir),
	} {
		_, rest, found := bytes.Cut(calls, []byte(want))
		if !found {
			t.Fatalf("%s does not come where it has to in\n%s", want, calls)
		}
		calls = rest
	}
}
