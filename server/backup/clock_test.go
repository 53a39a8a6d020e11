//go:build integration

package backup

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/server/backup/internal/records"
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
				check(t, c.nodes[1].host.Admin().DeleteKeyspace(t.Context(), "gone"))
				for c.files("keyspaces/gone/*/ended*") == nil {
					c.wait(shipInterval)
				}

				if restart {
					c.killAll()
				}
				skew.Store(int64(year))
				if restart {
					c.startAll()
				}
				c.wait(3 * time.Minute)
				c.expect("gone", Moment{}, gone)
				if c.nodes[1].host.View().NameOf(old) == "" {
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

		target, err := c.nodes[1].open(c.nodes[1].host.View().Backup())
		check(t, err)
		defer target.close()
		if _, err := c.nodes[1].retention.retain(t.Context(), target); err == nil {
			t.Error("the retention does not report the clock")
		}
		skew.Store(0)
		_, err = c.nodes[1].retention.retain(t.Context(), target)
		check(t, err)

		c.wait(70 * time.Second)
		if c.nodes[1].host.View().NameOf(old) == "" {
			t.Error("the replaced keyspace has expired")
		}
	})
}

func TestRetentionGoesByNoBaseThatIsDatedTooEarly(t *testing.T) {
	const now, keep = 100 * dayMillis, 7 * dayMillis
	for name, tc := range map[string]struct {
		change, base int64
		expired      int
	}{
		"both are old":             {now - 9*dayMillis, now - 8*dayMillis, 2},
		"the base is backdated":    {now - dayMillis, now - 50*dayMillis, 0},
		"the change is in a while": {now + 50*dayMillis, now - 8*dayMillis, 2},
	} {
		l := History{[]piece{
			{Kind: records.KindBase, To: 1, Last: now - 60*dayMillis},
			{Kind: records.KindChanges, From: 1, To: 2, Last: tc.change},
			{Kind: records.KindBase, To: 2, Last: tc.base},
		}}
		if expired, _ := expiredPieces(&l, false, now, keep); len(expired) != tc.expired {
			t.Errorf("%s: %d pieces expire, want %d", name, len(expired), tc.expired)
		}
	}
}

func TestTimesInTheFutureHoldNothingUp(t *testing.T) {
	now := time.Now().UnixMilli()
	future := now + dayMillis
	x := withoutFutureTimes(records.Watermark{To: 5, Until: future, Seen: now}, now)
	if x != (records.Watermark{To: 5, Seen: now}) {
		t.Errorf("watermark %+v", x)
	}
	for shipped, want := range map[int64]bool{future: true, now: false, now - dayMillis: true} {
		if got := (position{BaseAt: future, Shipped: shipped}).snapshotOlderThan(time.Hour); got != want {
			t.Errorf("a snapshot of %d ms from now is due: %v", shipped-now, got)
		}
	}
}
