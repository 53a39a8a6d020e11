package catalog

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// TestNeverUnsynced: bbolt is configured to sync each commit; where there is no strace, this is all
// that is known of it.
func TestNeverUnsynced(t *testing.T) {
	c := open(t, filepath.Join(t.TempDir(), "catalog.db"), Options{})
	if c.mu.db.NoSync || c.mu.db.NoGrowSync {
		t.Error("the catalog's commits are not synced")
	}
}

// TestSyncs counts what the kernel sees: two fdatasyncs for each change, the pages and then the
// meta page. A kill of the process loses nothing that was written, so no test that kills finds a
// commit without them.
func TestSyncs(t *testing.T) {
	if path := os.Getenv("CATALOG_TEST_SYNC_PATH"); path != "" {
		n, _ := strconv.Atoi(os.Getenv("CATALOG_TEST_SYNC_CHANGES"))
		c := open(t, path, Options{})
		must(t, c.Bootstrap(testBootstrap()))
		for range n {
			_, err := c.NextIncarnation()
			must(t, err)
		}
		return
	}

	counts := map[int]int{}
	for _, n := range []int{10, 60} {
		env := []string{
			"CATALOG_TEST_SYNC_PATH=" + filepath.Join(t.TempDir(), "catalog.db"),
			fmt.Sprint("CATALOG_TEST_SYNC_CHANGES=", n),
		}
		calls := testenv.Strace(t, env, "-e", "trace=fsync,fdatasync")
		counts[n] = bytes.Count(calls, []byte("sync("))
	}
	if got := counts[60] - counts[10]; got != 100 {
		t.Errorf("50 changes more made %d calls more, want 100", got)
	}
}
