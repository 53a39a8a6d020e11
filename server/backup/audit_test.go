package backup_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

func (c *cluster) remove(files ...string) {
	for _, file := range files {
		check(c.t, os.RemoveAll(file))
	}
}

// complete returns up to when the latest state of a keyspace is known to hold.
func (c *cluster) complete(name string) time.Time {
	c.t.Helper()
	s, err := c.reader().Restore(c.t.Context(), name, contents.Moment{})
	check(c.t, err)
	defer s.Close()
	return s.Complete
}

func TestEmptiedBucketIsReportedAndFilledAgain(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.create("busy")
		quiet := c.apply(c.create("quiet"), put("large", strings.Repeat("x", 2*ship.MaxPackedBase), 0))
		c.configure(catalog.Backup{KeepSeconds: 60})
		c.remove(c.files("*")...)
		emptied, busy, warned := time.Now(), c.apply(g, put("k", "1", 0)), false
		for range 12 {
			c.wait(contents.ShipInterval)
			warned = warned || slices.Contains(c.findings(), "backup_incomplete")
		}

		f := c.leader(g).Reporter.KeyspaceStatus(g)
		if !warned || c.findings() != nil || !f.Whole.After(emptied) || f.Error != "" {
			t.Errorf("warned: %v, and now %v with %+v", warned, c.findings(), f)
		}

		c.expect("busy", contents.Moment{}, busy)
		c.expect("quiet", contents.Moment{}, quiet)
		if saved := c.files("groups/*"); len(saved) != 2 || !c.complete("quiet").After(emptied) {
			t.Errorf("saved are %v, and the quiet keyspace is complete up to %v", saved, c.complete("quiet"))
		}
	})
}
