//go:build integration

package backup_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
)

// startWithS3 starts the nodes, and has their backups go to a new server with a fault.
func (c *cluster) startWithS3(fault s3test.Fault) *s3test.Server {
	server := s3test.Simulate(c.t)
	server.Fail(fault)
	c.source.Location = server.Location
	c.startAll()
	return server
}

// configureS3 is configure for the server of startWithS3.
func (c *cluster) configureS3(keep time.Duration) {
	c.t.Helper()
	c.configure(catalog.Backup{
		Endpoint:    c.source.Endpoint,
		Region:      c.source.Region,
		Credentials: c.source.Credentials,
		KeepSeconds: int64(keep.Seconds()),
	})
}

func sortsIntoAFolder(r *http.Request) bool {
	return r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/keyspaces/")
}

// Sorting the packs one at a time would write an object for each of them.
func TestATransientFaultDoesNotMultiplyTheObjects(t *testing.T) {
	for name, fault := range map[string]s3test.Fault{"throttled": s3test.SlowDown, "down": s3test.Unavailable} {
		simulate(t, 1, func(t *testing.T, c *cluster) {
			var uploads atomic.Int64
			c.startWithS3(fault.Times(8).Counted(&uploads).If(sortsIntoAFolder))
			g := c.create("a")
			c.configureS3(time.Hour)
			for i := range 10 {
				c.apply(g, put("k", fmt.Sprint(i), 0))
				c.wait(contents.ShipInterval)
			}
			c.wait(local.SortInterval / 6)
			if n := uploads.Load(); n <= 8 || n > 8+2*ship.PutsAtOnce || c.findings() != nil {
				t.Errorf("%s: the sorting has made %d uploads, and status has %v", name, n, c.findings())
			}
		})
	}
}

func TestTheWarningEndsWithTheThrottling(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server := c.startWithS3(nil)
		g := c.create("a")
		c.configureS3(local.DefaultKeep)
		requestsDuring := func(g flotilla.GroupID, d time.Duration) int64 {
			before := c.requests()
			for began := time.Now(); time.Since(began) < d; c.wait(3 * time.Second) {
				c.apply(g, put("k", "v", 0))
			}
			return c.requests() - before
		}

		// The first sorting and the first audit fall into the throttling.
		usual := requestsDuring(g, 2*time.Minute)
		server.Fail(s3test.SlowDown)
		c.wait(time.Second)
		throttled := requestsDuring(g, 2*time.Minute)
		c.wait(4 * time.Minute)
		if throttled >= usual || !slices.Contains(c.findings(), "backup_failing") {
			t.Errorf("%d requests in place of %d, and status has %v", throttled, usual, c.findings())
		}

		server.Fail(nil)
		last := c.apply(g, put("k", "last", 0))
		c.wait(ship.MaxThrottledDelay + 3*contents.ShipInterval)
		if c.findings() != nil {
			t.Errorf("after the throttling, status has %v", c.findings())
		}
		c.expect("a", contents.Moment{}, last)
	})
}
