//go:build integration

package library_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/testutil/sparse"
)

// exchange swaps two paths.
func exchange(t *testing.T, a, b string) {
	t.Helper()
	check(t, errors.Join(os.Rename(a, a+".swap"), os.Rename(b, a), os.Rename(a+".swap", b)))
}

// wantRefusal fails unless Open refuses node id as unsafe, and names what.
func (c *testCluster) wantRefusal(id flotilla.NodeID, what string) {
	c.t.Helper()
	h, err := flotilla.Open(c.t.Context(), c.config(id))
	if err == nil {
		c.hosts[id] = h
	}
	if !errors.As(err, new(*flotilla.UnsafeError)) || !strings.Contains(err.Error(), what) {
		c.t.Fatalf("Open gives %v, want a refusal that names %s", err, what)
	}
}

// countToFive opens all nodes, makes 5 the sum of group 1, and closes them.
func (c *testCluster) countToFive() {
	c.t.Helper()
	c.openAll()
	add(c.t, c.hosts[1], 1, 5)
	c.closeAll()
}

// wantFive opens all nodes, and checks that they have the write of countToFive.
func (c *testCluster) wantFive() {
	c.t.Helper()
	c.openAll()
	if got := sum(c.t, c.hosts[1], 1); got != 5 {
		c.t.Errorf("the sum is %d, want 5", got)
	}
}

func TestFolderOfAnotherDirectoryIsRefused(t *testing.T) {
	// Each returns a data directory that has been in use.
	others := map[string]func(c *testCluster) string{
		"a peer": func(c *testCluster) string { return c.DirOf(2) },
		"another cluster": func(c *testCluster) string {
			other := c.another(1)
			other.countToFive()
			return other.DirOf(1)
		},
		"a clone that has run": func(c *testCluster) string {
			own, clone := c.DirOf(1), c.t.TempDir()
			check(c.t, os.CopyFS(clone, sparse.DirFS(own)))
			exchange(c.t, own, clone)
			c.open(1)
			c.closeAll()
			exchange(c.t, own, clone)
			return clone
		},
		"a second founding": func(c *testCluster) string {
			again := c.another(0)
			again.CA, again.Addrs = c.CA, c.Addrs
			again.countToFive()
			return again.DirOf(1)
		},
	}
	for name, other := range others {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.countToFive()
				dir := other(c)
				for _, part := range []string{"log", "snap", "recv"} {
					own, foreign := filepath.Join(c.DirOf(1), part), filepath.Join(dir, part)
					exchange(t, own, foreign)
					c.wantRefusal(1, own)
					exchange(t, own, foreign)
				}
				c.wantFive()
			})
		})
	}
}

func TestFolderWithoutAMarkIsTakenOnlyAfterAnOlderRelease(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.countToFive()
		log := filepath.Join(c.DirOf(1), "log")
		check(t, owner.Unmark(log))
		c.wantRefusal(1, log)

		// Every release counts its starts.
		stored, err := catalog.Open(filepath.Join(c.DirOf(1), "catalog.db"), catalog.Options{})
		check(t, err)
		_, err = stored.NextIncarnation()
		check(t, errors.Join(err, stored.Close()))
		c.wantFive()

		c.closeAll()
		if isMarked, err := owner.Check(log, c.identityOf(1)); !isMarked || err != nil {
			t.Errorf("the folder is marked: %t, %v", isMarked, err)
		}
	})
}

func (c *testCluster) identityOf(id flotilla.NodeID) catalog.Identity {
	c.t.Helper()
	view, err := catalog.Inspect(filepath.Join(c.DirOf(id), "catalog.db"), 0)
	check(c.t, err)
	return view.Identity
}

func TestEmptyVolumePassesToTheNextDirectory(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.countToFive()
		volume, place := filepath.Join(c.Dir, "volume"), filepath.Join(c.DirOf(3), "recv")
		check(t, os.Rename(place, volume))
		check(t, errors.Join(os.RemoveAll(c.DirOf(3)), os.Mkdir(c.DirOf(3), 0o700), os.Symlink(volume, place)))
		c.wantFive()
		c.closeAll()
		c.wantFive()
	})
}
