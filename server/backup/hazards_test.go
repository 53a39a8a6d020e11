//go:build integration

package backup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/agetest"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/keyspaces"
)

// refusingPacks is a bucket that stores everything but packs.
type refusingPacks struct{ bucket.Bucket }

func (b refusingPacks) Put(ctx context.Context, key string, content io.Reader) error {
	if strings.Contains(key, "/packs/") {
		return errors.New("slow down")
	}
	return b.Bucket.Put(ctx, key, content)
}

// A large base is renewed beside the pack that has the changes before it. If only the base arrives,
// those are still to be shipped.
func TestStoredBaseDoesNotMarkItsPackAsShipped(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, s := c.create("a"), c.nodes[1]
		c.apply(g, put("large", strings.Repeat("x", 2*ship.MaxPackedBase), 0))
		c.configure(catalog.Backup{KeepSeconds: 400})
		c.wait(101 * time.Second)
		c.setBucketUp(false)
		// While this job runs, no round of the node begins the base.
		release := make(chan struct{})
		s.UploadJobs.Begin(g, local.WorkBases, time.Hour, func(context.Context) error {
			<-release
			return nil
		})
		first := c.apply(g, put("k", "1", 0))
		last := c.apply(g, put("k", "2", 0))
		close(release)
		synctest.Wait()
		c.setBucketUp(true)
		to, err := s.Open(s.Host.View().Backup())
		check(t, err)
		to.Bucket = refusingPacks{to.Bucket}
		s.Packer.ShipPack(t.Context(), to, s.Host.View())
		c.wait(3 * contents.ShipInterval)
		c.expect("a", contents.Moment{Revision: first.revision}, first)
		c.expect("a", contents.Moment{}, last)
	})
}

// A moment of a keyspace that the backup has lost is not answered with an earlier keyspace of
// that name.
func TestLostMomentIsNotThatOfAnEarlierKeyspace(t *testing.T) {
	for _, how := range []string{"expired", "missing"} {
		simulateRunning(t, 1, func(t *testing.T, c *cluster) {
			old := c.create("a")
			c.configure(catalog.Backup{KeepSeconds: 60})
			before := c.apply(old, put("k", "old", 0))
			c.wait(contents.ShipInterval)
			state, err := c.reader().Restore(t.Context(), "a", contents.Moment{})
			check(t, err)
			defer state.Close()

			var saved strings.Builder
			_, err = state.WriteTo(&saved)
			check(t, err)
			g, _, err := admintest.Of(c.nodes[1].Host).Lifecycle.Replace(t.Context(), keyspaces.Replacement{
				Name:    "a",
				State:   strings.NewReader(saved.String()),
				Confirm: func(context.Context, wire.GroupID, wire.GroupID) error { return nil },
			})
			check(t, err)
			c.wait(2 * contents.ShipInterval)
			lost := c.apply(g.Group, put("k", "new", 0))
			for i := 0; i < 12 && how == "expired"; i++ {
				c.apply(g.Group, put("k", "later", 0))
				c.wait(9 * time.Second)
			}

			c.wait(contents.ShipInterval)
			c.sort()
			c.killAll()
			for _, file := range c.files("keyspaces/a/*/base-*") {
				if how == "missing" && filepath.Base(filepath.Dir(file)) == fmt.Sprint(g.Group) {
					check(t, os.Remove(file))
				}
			}

			if got, err := c.restored("a", contents.Moment{Time: lost.time}); !errors.Is(err, contents.ErrNoMoment) {
				t.Errorf("%s: got revision %d for %d, %v", how, got.revision, lost.revision, err)
			}
			c.expect("a", contents.Moment{Time: before.time}, before)
		})
	}
}

// Sorting puts changes for the old key and for the new one into one object. The new key alone must
// open what follows the new base.
func TestNewKeyIsEnough(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		var last recordedState
		for _, value := range []string{"for the old key", "for the new key"} {
			key, err := agetest.NewIdentity()
			check(t, err)
			c.source.IdentityFiles = []string{filepath.Join(c.Dir, "key")}
			check(t, os.WriteFile(c.source.IdentityFiles[0], []byte(key.String()), 0o600))
			c.configure(catalog.Backup{Recipients: []string{key.Recipient().String()}})
			last = c.apply(g, put("k", value, 0))
			c.wait(contents.ShipInterval)
		}
		c.sort()
		c.expect("a", contents.Moment{}, last)
	})
}

func TestClusterRestoreHasKeyspacesThatItsCatalogLacks(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("a")
		c.configure(catalog.Backup{})
		early := c.files("groups/0/*")
		c.create("late")
		c.wait(2 * contents.ShipInterval)
		c.killAll()
		for _, file := range c.files("groups/0/*") {
			if !slices.Contains(early, file) {
				check(t, os.Remove(file))
			}
		}
		made, err := readCluster(t.Context(), c.reader(), time.Time{})
		if _, has := made.sums["late"]; err != nil || !has {
			t.Errorf("%+v, %v", made, err)
		}
	})
}

// The catalog can reach the backup before the first base of a new keyspace does.
func TestKeyspaceWithoutABaseSpoilsNoEarlierMoment(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("a")
		c.configure(catalog.Backup{})
		moment, packs := time.Now(), c.files("packs/*")
		c.wait(time.Second)
		c.create("late")
		c.wait(2 * contents.ShipInterval)
		c.killAll()
		for _, file := range c.files("packs/*") {
			if !slices.Contains(packs, file) {
				check(t, os.Remove(file))
			}
		}

		made, err := readCluster(t.Context(), c.reader(), moment)
		if err != nil || !slices.Contains(made.notes, "keyspace late is left out: it has no base snapshot") {
			t.Errorf("%+v, %v", made, err)
		}
	})
}

// Sorting deletes the packs, so it must not pass on what it has read wrongly.
func TestSortingKeepsAPackWithADamagedSection(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		m := c.apply(c.create("a"), put("k", "1", 0))
		c.configure(catalog.Backup{})
		to, err := c.nodes[1].Open(c.nodes[1].Host.View().Backup())
		check(t, err)
		to.Bucket = flipping{to.Bucket}
		_ = c.nodes[1].Sorter.SortPacks(t.Context(), to)
		c.sort()
		c.expect("a", contents.Moment{}, m)
	})
}

// flipping is a bucket that corrupts the first byte of every download.
type flipping struct{ bucket.Bucket }

func (b flipping) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	content, err := contents.Fetch(ctx, b.Bucket, key, offset, length)
	if err != nil {
		return nil, err
	}
	content[0] ^= 1
	return io.NopCloser(strings.NewReader(string(content))), nil
}

// A replica that gets its state as a snapshot has applied nothing, so its tracker has no backlog.
// As the leader it must ship all the same.
func TestLeaderWithoutABacklogShips(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.wait(time.Minute) // the catalog stops changing
		c.setBucketUp(false)
		m := c.apply(g, put("k", "1", 0))
		c.leader(g).Positions.MarkIdle(g, wire.MaxNumber)
		c.setBucketUp(true)
		c.wait(local.FollowerCheckAfter + 3*contents.ShipInterval)
		c.expect("a", contents.Moment{}, m)
	})
}
