package restore

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// After a power cut the data directory is either complete or absent. Everything else is durable
// under its name before the catalog is renamed into place, and that rename is durable when Run
// returns.
func TestOrderOfNames(t *testing.T) {
	if dir := os.Getenv("FLOTILLA_TEST_RESTORE_DIR"); dir != "" {
		cfg := newTestCluster(t, 1).config(t, 1)
		cfg.Dir = dir
		_, err := Run(t.Context(), cfg)
		must(t, err)
		return
	}

	dir := filepath.Join(t.TempDir(), "node")
	env := []string{"FLOTILLA_TEST_RESTORE_DIR=" + dir}
	calls := testenv.Strace(t, env, "-y", "-s", "4096", "-e", "trace=fsync,fdatasync,rename,renameat,renameat2")
	building := filepath.Join(dir, buildingName)
	named := func(name string) string { return `"` + filepath.Join(dir, name) + `"` }
	// no more: "<unfinished ...>" follows where another thread came between
	synced := func(path string) string { return "<" + path + ">" }
	for _, want := range []string{
		synced(dir), synced(filepath.Join(dir, "snap")), synced(filepath.Join(dir, "log")), synced(building),
		synced(dir), named(catalogName), synced(dir),
	} {
		_, rest, found := bytes.Cut(calls, []byte(want))
		if !found {
			t.Fatalf("%s does not come where it has to in\n%s", want, calls)
		}
		calls = rest
	}
}
