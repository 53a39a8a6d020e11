//go:build integration

package backup_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/server/backup/internal/contents"
)

// wantPast asks each node about some names. Each of want is a name, whether it was deleted, whether
// that is uncertain, and the restore.
func (c *cluster) wantPast(when string, names []string, want ...string) {
	c.t.Helper()
	for id, s := range c.nodes {
		pasts, err := s.Past.Past(c.t.Context(), ops.PastRequest{Keyspaces: names})
		check(c.t, err)
		var got []string
		for _, k := range pasts.Keyspaces {
			got = append(got, fmt.Sprint(
				k.Name,
				" ",
				k.Deleted,
				" ",
				k.Uncertain,
				" ",
				strings.TrimPrefix(k.Restore, "flotilla keyspace "),
			))
		}
		if fmt.Sprint(got) != fmt.Sprint(want) {
			c.t.Errorf("%s, at node %d: got %q (%s), want %q", when, id, got, pasts.Unread, want)
		}
	}
}

func TestDeletedKeyspacesWithDataAreKnownUntilTheyExpire(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		names, admin := []string{"a", "empty", "live", "new"}, c.nodes[1].Host.Admin()
		a, live := c.create("a"), c.create("live")
		c.create("empty")
		c.configure(catalog.Backup{})
		c.apply(live, put("k", "v", 0))
		written := c.apply(a, put("k", "v", 0))
		check(t, admin.DeleteKeyspace(t.Context(), "a"))
		check(t, admin.DeleteKeyspace(t.Context(), "empty"))
		c.wantPast("right after the deletion", names, "a true false restore a")

		c.setBucketUp(false)
		c.wantPast("without the bucket", names, "a true true restore a", "empty true true restore empty")
		c.setBucketUp(true)

		c.create("a")
		c.wait(2 * contents.ShipInterval)
		w, found, err := c.reader().LastWritten(t.Context(), "a")
		if err != nil || !found || w.Group != a {
			t.Fatalf("beside an empty successor: %+v, %v, %v", w, found, err)
		}

		c.expect("a", contents.Moment{Time: w.Time}, written)
		check(t, admin.DeleteKeyspace(t.Context(), "a"))
		c.sort()
		c.wantPast("after the sorting", names, "a true false restore a --at "+contents.FormatTime(w.Time.UnixMilli()))

		c.configure(catalog.Backup{KeepSeconds: 60})
		c.wait(3 * time.Minute)
		c.wantPast("after the retention", names)
	})
}

func TestKeyspacesOfALostClusterAreKnownUntilTheRetentionHasPassed(t *testing.T) {
	for _, otherID := range []bool{false, true} {
		simulateRunning(t, 1, func(t *testing.T, c *cluster) {
			c.apply(c.createBackedUp("a"), put("k", "v", 0))
			c.wait(contents.ShipInterval)
			lost, names := c.reader().Timeline(), []string{"a", "new"}
			c.killAll()
			c.replaceDisks("")
			if otherID {
				c.CA = newCluster(t, 1).CA
			}

			c.startAll()
			c.configure(catalog.Backup{KeepSeconds: 60})
			c.wantPast("after the loss", names, "a false false restore a --life "+lost)

			before := c.requests()
			c.wantPast("the second time", names, "a false false restore a --life "+lost)
			if n := c.requests() - before; n > 13 {
				t.Errorf("%d requests: the packs of the earlier life were read again", n)
			}

			c.setBucketUp(false)
			c.wantPast("without the bucket", names, "a false true restore a", "new false true restore new")
			c.setBucketUp(true)
			c.wait(time.Minute)
			c.wantPast("after the retention", names)
		})
	}
}

func TestOtherClustersInTheBucketHaveNoPastHere(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, other *cluster) {
		g := other.createBackedUp("a")
		c := newCluster(t, 1)
		defer c.killAll()
		c.source = other.source
		c.startAll()
		c.configure(catalog.Backup{})
		other.apply(g, put("k", "v", 0))
		c.wait(contents.ShipInterval)
		c.wantPast("beside a cluster of the same name", []string{"a"})
	})
}
