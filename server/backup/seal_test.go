//go:build integration

package backup_test

import (
	"bytes"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/saved"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// downloadAll returns the content of the objects below a folder, by key.
func downloadAll(t *testing.T, b bucket.Bucket, folder string) map[string][]byte {
	objects := map[string][]byte{}
	for o, err := range b.List(t.Context(), folder) {
		check(t, err)
		objects[o.Key], err = contents.Fetch(t.Context(), b, o.Key, 0, o.Size)
		check(t, err)
	}
	return objects
}

func uploadAll(t *testing.T, b bucket.Bucket, objects map[string][]byte) {
	for key, content := range objects {
		check(t, b.Put(t.Context(), key, bytes.NewReader(content)))
	}
}

// A tool has copied the inventory, and the folders only after the next sorting. The copy is then
// put back in the same location, so nothing but the stamps tells it from the original.
func TestCopyWithAnOlderInventoryRestoresItsNewestState(t *testing.T) {
	for name, begin := range map[string]func(*cluster) flotilla.GroupID{
		"directory": func(c *cluster) flotilla.GroupID {
			c.startAll()
			return c.createBackedUp("a")
		},
		"S3": func(c *cluster) flotilla.GroupID {
			_, _, keyspaces := c.backUpToS3()
			return keyspaces[0].Group
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, c *cluster) {
				g := begin(c)
				to := c.openTarget()
				c.sort()
				older := downloadAll(t, to.Bucket, records.InventoryFolder(to.TimelineID))
				want := c.apply(g, put("k", "later", 0))
				c.wait(contents.ShipInterval)
				c.sort()
				c.expectSameEnd(true)

				// The copy is laid over the original, and then takes its location.
				uploadAll(t, to.Bucket, older)
				c.expectSameEnd(false)
				dropInventory(t, to)
				uploadAll(t, to.Bucket, older)
				c.expect("a", contents.Moment{}, want)

				// A cluster that goes on in the copy must not seal what it merges.
				c.apply(g, put("k", "last", 0))
				c.wait(contents.ShipInterval)
				c.sort()
				c.expectSameEnd(false)
				check(t, c.nodes[1].Auditor.Audit(t.Context(), to))
				c.expectSameEnd(true)
			})
		})
	}
}

// Replication keeps the times of objects.
func TestReplicatedInventoryIsNotUsed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, _, _ := c.backUpToS3()
		for status, isOriginal := range map[string]bool{"COMPLETED": true, "REPLICA": false} {
			server.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
				w.Header().Set("X-Amz-Replication-Status", status)
				healthy.ServeHTTP(w, r)
			})
			c.expectSameEnd(isOriginal)
		}

		// A second bucket has the same objects with the same times, and does not mark them.
		server.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			r.URL.Path = strings.Replace(r.URL.Path, "/second/", "/"+s3test.Bucket+"/", 1)
			healthy.ServeHTTP(w, r)
		})
		c.source.URL = strings.Replace(c.source.URL, s3test.Bucket, "second", 1)
		c.expectSameEnd(false)
	})
}

// restampInventory gives the inventory's files other stamps, as a copy has.
func (c *cluster) restampInventory() {
	// A chmod might fall into the same tick of the real clock as the upload, so take new inodes.
	for _, file := range c.files("inventory/*") {
		content, err := os.ReadFile(file)
		check(c.t, err)
		check(c.t, os.WriteFile(file+".new", content, 0o660))
		check(c.t, os.Rename(file+".new", file))
	}
}

// breakSeal gives the inventory's files other stamps, and checks that a restore says why it lists.
func (c *cluster) breakSeal() {
	c.t.Helper()
	c.expectSameEnd(true)
	c.restampInventory()

	var reason string
	ctx := saved.WithListingReason(c.t.Context(), func(why string) { reason = why })
	_, err := c.reader().Saved(ctx, time.Time{})
	check(c.t, err)
	if !strings.Contains(reason, "is broken") {
		c.t.Errorf("the restore lists because %q", reason)
	}
}

func TestSortingHasABrokenSealRenewed(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		for range 2 {
			c.apply(g, put("k", "v", 0))
			c.wait(contents.ShipInterval)
			c.sort()
			c.breakSeal()
			c.sort()
			c.wait(2 * contents.ShipInterval)
			c.expectSameEnd(true)
		}
	})
}

func TestStartOfAnyNodeHasABrokenSealRenewed(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.sort()
		other := flotilla.NodeID(1)
		if c.nodes[other].IsCoordinator() {
			other = 2
		}
		c.kill(other)
		c.breakSeal()
		c.Start(other)
		c.wait(ship.SealCheckDelay + 3*contents.ShipInterval)
		c.expectSameEnd(true)
	})
}
