package leak

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"flotilla/internal/testutil/testenv"
)

const descriptors = "/proc/self/fd"

// Files counts the open descriptors of this process by the file or socket that they refer to.
type Files map[string]int

// Open returns the files and sockets that are open now. It skips the test on a system
// without /proc.
func Open(t testing.TB) Files {
	t.Helper()
	links, err := os.ReadDir(descriptors)
	testenv.Require(t, err == nil, "%s: %v", descriptors, err)
	open := Files{}
	for _, l := range links {
		// The descriptor of the listing itself is closed by now and has no name.
		if name, err := os.Readlink(filepath.Join(descriptors, l.Name())); err == nil {
			open[name]++
		}
	}
	return open
}

// Check fails t for each file that has more open descriptors now than before.
func (before Files) Check(t testing.TB) {
	t.Helper()
	now := Open(t)
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if n := now[name] - before[name]; n > 0 {
			t.Errorf("%s is still open, by %d descriptors", name, n)
		}
	}
}
