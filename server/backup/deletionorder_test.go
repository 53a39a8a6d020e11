//go:build integration

package backup_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/internal/contents"
)

// refusals says which uploads a bucket refuses.
type refusals struct {
	ofAll, ofCatalogs atomic.Bool
	// looks counts the listings of the keyspace "a".
	looks atomic.Int64
}

func (o *refusals) refuses(r *http.Request) bool {
	if strings.Contains(r.URL.Query().Get("prefix"), "/keyspaces/a/") {
		o.looks.Add(1)
	}
	isOfCatalog := o.ofCatalogs.Load() && strings.Contains(r.URL.Path, "/groups/0/")
	return r.Method == http.MethodPut && (o.ofAll.Load() || isOfCatalog)
}

// deleteUnsaved deletes a keyspace "a" during an outage. It returns when the bucket has the
// keyspace's writes. The bucket still refuses catalogs then, so it has none with the deletion.
func (c *cluster) deleteUnsaved() (flotilla.GroupID, *refusals) {
	c.t.Helper()
	o := &refusals{}
	c.startWithS3(s3test.Fault(s3test.Unavailable).If(o.refuses))
	g := c.create("a")
	c.configureS3(time.Hour)
	o.ofAll.Store(true)
	o.ofCatalogs.Store(true)
	last := c.apply(g, put("k", "earlier", 0))
	c.delete("a")

	o.ofAll.Store(false)
	c.wait(8 * contents.ShipInterval)
	c.expectRevision("a", contents.Moment{}, last.revision)
	return g, o
}

func TestWaitingDeletionEndsOnlyAfterACatalogWithItIsSaved(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			simulate(t, nodes, func(t *testing.T, c *cluster) {
				g, o := c.deleteUnsaved()
				c.expectKept(g, true)

				// The next coordinator knows nothing of what was tried.
				c.killAll()
				o.ofCatalogs.Store(false)
				c.startAll()
				c.wait(6 * contents.ShipInterval)
				c.expectKept(g, false)
			})
		})
	}
}

func TestDeletionThatLacksOnlyItsCatalogTakesNoLooks(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		_, o := c.deleteUnsaved()
		o.looks.Store(0)
		c.wait(10 * contents.ShipInterval)
		if n := o.looks.Load(); n > 1 { // An audit may take one.
			t.Errorf("the keyspace was listed %d times", n)
		}
	})
}
