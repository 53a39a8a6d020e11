//go:build integration

package backup_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/sparse"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

// expectMissingWrites checks the names that the cluster lists, and that it warns once if there are
// any.
func (c *cluster) expectMissingWrites(want ...string) []ops.MissingWrites {
	c.t.Helper()
	c.wait(4 * contents.ShipInterval)
	var wantFindings []string
	if len(want) > 0 {
		wantFindings = []string{"backup_left_behind"}
	}
	if got := c.findings(); !slices.Equal(got, wantFindings) {
		c.t.Errorf("the findings are %v, want %v", got, wantFindings)
	}

	list := c.callMissingWrites(timeline.MissingWritesCall{})
	var names []string
	for _, k := range list {
		names = append(names, k.Keyspace)
	}
	if !slices.Equal(names, want) {
		c.t.Fatalf("the cluster lacks writes of %q, want %q", names, want)
	}
	return list
}

func (c *cluster) callMissingWrites(q timeline.MissingWritesCall) (list []ops.MissingWrites) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		reply, err := s.MissingWrites.CallMissingWrites(ctx, q)
		list = reply.Keyspaces
		return err
	})
	return list
}

// image stops the nodes, copies their disks, and starts them again.
func (c *cluster) image() string {
	c.killAll()
	dir := c.t.TempDir()
	check(c.t, os.CopyFS(dir, sparse.DirFS(c.Dir)))
	c.startAll()
	return dir
}

// revert lets the nodes ship, and then starts them from image.
func (c *cluster) revert(image string) {
	c.wait(2 * contents.ShipInterval)
	c.killAll()
	c.replaceDisks(image)
	c.startAll()
}

// loseWrites reverts the disks, so that the keyspaces a and newcomer lose a write, and idle none.
// It returns the image of the disks that had those writes.
func (c *cluster) loseWrites(b catalog.Backup) (present string) {
	a, idle := c.create("a"), c.create("idle")
	c.apply(idle, put("k", "before the backup", 0))
	c.configure(b)
	c.apply(a, put("k", "old", 0))
	c.wait(2 * contents.ShipInterval)
	old := c.image()
	c.apply(a, put("k", "lost", 0))
	c.apply(c.create("newcomer"), put("k", "lost", 0))
	c.wait(2 * contents.ShipInterval)
	present = c.image()

	c.setBucketUp(false)
	c.revert(old)
	// The keyspace gets the lost revision again, and its log grows beyond the lost entry.
	c.apply(a, put("k", "new", 0))
	c.apply(idle, put("k", "new", 0))
	c.setBucketUp(true)
	c.wait(4 * contents.ShipInterval)
	return present
}

func TestRevertedWritesAreReportedUntilTheyAreSettled(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		c.loseWrites(b)
		earlier := c.timelines(2)[0].ID
		list := c.expectMissingWrites("a", "newcomer")
		for i, want := range []string{
			fmt.Sprintf("flotilla keyspace restore a --life %s --as a-%.8s", earlier, earlier),
			"flotilla keyspace restore newcomer --life " + earlier,
		} {
			if got := list[i].Command().String(); got != want {
				t.Errorf("the advice is %q, want %q", got, want)
			}
		}

		// A restore of an earlier state of a, or of another keyspace of its name, settles nothing.
		a, _ := c.nodes[1].Host.View().Keyspace("a")
		c.callMissingWrites(timeline.MissingWritesCall{Selection: ops.MissingWritesRequest{Keyspace: "a", Group: a, Revision: list[0].Revision - 1}, Settles: true})
		c.callMissingWrites(timeline.MissingWritesCall{Selection: ops.MissingWritesRequest{Keyspace: "a", Group: a + 9, Revision: list[0].Revision}, Settles: true})
		c.callMissingWrites(timeline.MissingWritesCall{Selection: ops.MissingWritesRequest{Keyspace: "newcomer"}, Settles: true})
		var leader flotilla.NodeID
		for id, s := range c.nodes {
			if s.Leads(wire.MetadataGroup) {
				leader = id
			}
		}
		c.kill(leader)
		c.expectMissingWrites("a")
		c.killAll()
		c.startAll()
		c.expectMissingWrites("a")
		c.callMissingWrites(timeline.MissingWritesCall{Settles: true})
		c.expectMissingWrites()
	})
}

func TestMissingWritesOutlastTheRetentionButNotAPurge(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{KeepSeconds: 60})
		c.wait(3 * time.Minute)
		list := c.expectMissingWrites("a", "newcomer")
		c.source.Timeline = list[0].Timeline
		if got, err := c.restored("a", contents.Moment{}); err != nil || got.revision != list[0].Revision {
			t.Fatalf("the earlier life has revision %d, and not %d: %v", got.revision, list[0].Revision, err)
		}

		r := c.reader()
		groups, err := r.Groups(t.Context(), "a")
		check(t, err)
		_, err = r.Purge(t.Context(), groups)
		check(t, err)
		c.wait(time.Minute)
		c.expectMissingWrites("newcomer")
		check(t, os.RemoveAll(filepath.Join(c.source.URL, c.source.Timeline)))
		c.wait(time.Minute)
		c.expectMissingWrites()
	})
}

func TestMissingWritesAreRememberedWhenTheBackupMoves(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{})
		c.expectMissingWrites("a", "newcomer")
		was := c.source.URL
		c.source.URL = t.TempDir()
		c.configure(catalog.Backup{})
		c.killAll()
		c.startAll()
		if advice := c.expectMissingWrites("a", "newcomer")[0].Command().String(); !strings.Contains(advice, "--from "+was) {
			t.Errorf("the advice does not name the old place: %s", advice)
		}
	})
}

// The first timeline then lacks nothing any more. The one in between has writes of its own.
func TestTheRightDisksEndTheWarningAboutTheirTimeline(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		present := c.loseWrites(catalog.Backup{})
		c.expectMissingWrites("a", "newcomer")
		c.revert(present)
		c.wait(2 * contents.ShipInterval)
		between := c.timelines(3)[1].ID
		for _, k := range c.expectMissingWrites("a", "idle") {
			if k.Timeline != between {
				t.Errorf("it lacks %+v, and not writes of life %s", k, between)
			}
		}
	})
}

func TestARevertThatLosesOnlyTheCatalogIsReported(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.apply(c.createBackedUp("a"), put("k", "v", 0))
		old := c.image()
		for i := range 5 {
			c.retry(func(ctx context.Context, s *ship.Shipper) error {
				return inside.Admin(s.Host).SetKeyspaceOpen(ctx, "a", i%2 == 0)
			})
		}
		c.revert(old)
		c.expectMissingWrites("")
	})
}

func TestANewBootstrapLacksWhatTheLocationHas(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.apply(c.createBackedUp("a"), put("k", "lost", 0))
		c.revert("")
		c.apply(c.create("a"), put("k", "new", 0))
		c.configure(catalog.Backup{})
		c.expectMissingWrites("a")
	})
}

func TestMovingTheBackupAndBackRaisesNoWarning(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, first := c.createBackedUp("a"), c.source.URL
		c.apply(g, put("k", "first", 0))
		c.wait(contents.ShipInterval)
		c.source.URL = t.TempDir()
		c.configure(catalog.Backup{})
		c.apply(g, put("k", "second", 0))
		c.restartAll() // Only the catalog remembers the first place then.
		c.source.URL = first
		c.configure(catalog.Backup{})
		c.timelines(1)
		c.expectMissingWrites()
	})
}

func TestRevertIsNoticedAfterASecondRestart(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		g := c.create("a")
		c.configure(b)
		old := c.image()
		for range 3 {
			c.apply(g, put("k", "lost", 0))
		}
		c.wait(2 * contents.ShipInterval)
		c.setBucketUp(false)
		c.revert(old)
		for range 6 {
			c.apply(g, put("k", "new", 0))
		}
		c.killAll()
		c.setBucketUp(true)
		c.startAll()
		c.wait(4 * contents.ShipInterval)
		c.timelines(2)
		c.expectMissingWrites("a")
	})
}

func TestMissingWritesThatCannotBeStoredFollowAMove(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{})
		c.expectMissingWrites("a", "newcomer")
		// A directory in the place of the record makes each attempt to store it fail.
		c.killAll()
		for _, folder := range c.files("earlier") {
			check(t, os.RemoveAll(folder))
			check(t, os.MkdirAll(filepath.Join(folder, "lacking", "blocked"), 0o700))
		}
		c.startAll()
		c.wait(4 * contents.ShipInterval)
		if c.nodes[1].WorkErrors.First(local.WorkMissingWrites) == "" {
			t.Fatal("the record was stored")
		}
		c.moveBackup()
		c.expectMissingWrites("a", "newcomer")
	})
}
