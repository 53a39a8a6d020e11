//go:build integration

package backup_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
)

const year = 365 * 24 * time.Hour

// skewClocks makes the wall clocks of nodes wrong by the duration in the result. Call it before
// they start.
func (c *cluster) skewClocks(nodes ...flotilla.NodeID) *atomic.Int64 {
	skew := new(atomic.Int64)
	c.wallClock = func(id flotilla.NodeID) func() time.Time {
		if !slices.Contains(nodes, id) {
			return nil
		}
		return func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
	}
	return skew
}

func TestClockThatIsAheadExpiresNothingEarly(t *testing.T) {
	for name, restart := range map[string]bool{"a step": false, "a start": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, c *cluster) {
				skew := c.skewClocks(1)
				c.startAll()
				gone := c.apply(c.create("gone"), put("k", "1", 0))
				old := c.create("a")
				c.leader(old)
				c.replace(c.nodes[1], "a", old)
				c.configure(catalog.Backup{KeepSeconds: 300})
				check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "gone"))
				for c.files("keyspaces/gone/*/ended*") == nil {
					c.wait(contents.ShipInterval)
				}

				if restart {
					c.killAll()
				}
				skew.Store(int64(year))
				if restart {
					c.startAll()
				}
				c.wait(3 * time.Minute)
				c.expect("gone", contents.Moment{}, gone)
				if c.nodes[1].Host.View().NameOf(old) == "" {
					t.Error("the replaced keyspace has expired")
				}

				c.wait(5 * time.Minute)
				if left := c.files("keyspaces/gone/*/*"); left != nil {
					t.Errorf("after the retention, %v is left", left)
				}
			})
		})
	}
}

func TestDeadlineOfAPeerWhoseClockWasBehindIsNotOver(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		skew := c.skewClocks(2)
		c.startAll()
		old := c.createBackedUp("a")
		c.lead(old, 2)
		c.lead(flotilla.GroupID(0), 1)
		skew.Store(int64(-year))
		c.replace(c.nodes[2], "a", old)

		target, err := c.nodes[1].Open(c.nodes[1].Host.View().Backup())
		check(t, err)
		defer target.Close()
		if _, err := c.nodes[1].Retention.Retain(t.Context(), target); err == nil {
			t.Error("the retention does not report the clock")
		}
		skew.Store(0)
		_, err = c.nodes[1].Retention.Retain(t.Context(), target)
		check(t, err)

		c.wait(70 * time.Second)
		if c.nodes[1].Host.View().NameOf(old) == "" {
			t.Error("the replaced keyspace has expired")
		}
	})
}
