//go:build integration

package backup_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

func deleteKeys(keys mvccwire.KeyRange) []byte {
	return mvccwire.Request(mvccwire.OpDeleteRange, mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, keys.Key), 2, keys.End))
}

var deleteAllKeys = deleteKeys(mvccwire.PrefixRange(nil))

func (c *cluster) expectChanges(first, last int64, wantsDoubt bool, want ...string) {
	c.t.Helper()
	got, doubt, err := c.changes(read.ChangeQuery{First: first, Last: last})
	if err != nil || (doubt != nil) != wantsDoubt || !slices.Equal(got, want) {
		c.t.Errorf("revisions %d..%d: got %q, the doubt %v, and %v\nwant %q", first, last, got, doubt, err, want)
	}
}

func (c *cluster) expectNoChanges(q read.ChangeQuery, want error, text string) {
	c.t.Helper()
	if got, _, err := c.changes(q); !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		c.t.Errorf("revisions %d..%d: got %q, %v\nwant the error %q with %q", q.First, q.Last, got, err, want, text)
	}
}

func TestChangeSetAroundAGap(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "v", 0))
		c.apply(g, deleteAllKeys)
		c.wait(2 * contents.ShipInterval)
		c.expectChanges(3, 3, false, "k: v @2 -> ")

		c.stopBackup()
		c.apply(g, put("k", "within", 0))
		c.wait(time.Minute)
		c.configure(catalog.Backup{})
		c.putAndShip(g, "after")

		c.expectChanges(3, 3, true, "k: v @2 -> ")
		c.expectChanges(2, 2, false, "k:  -> v @2")
		c.expectChanges(5, 5, false, "k: within @4 -> after @5")
		c.expectNoChanges(read.ChangeQuery{First: 4, Last: 4}, contents.ErrNoMoment, "nothing leads")
		c.expectNoChanges(read.ChangeQuery{First: 3, Last: 5}, contents.ErrNoMoment, "nothing leads")
		c.expectNoChanges(read.ChangeQuery{First: 5, Last: 6}, contents.ErrNoMoment, "to revision 5")
		c.expectNoChanges(read.ChangeQuery{First: 1, Last: 2}, contents.ErrNoMoment, "only after revision 1")
		c.expectNoChanges(read.ChangeQuery{First: 2, Last: 2, Groups: []wire.GroupID{g + 1}}, read.ErrOtherTenant, "")
	})
}

func TestChangeSetRefusesARecovery(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		check(t, c.write(c.nodes[1], g, put("k", "before", 0)))
		check(t, c.write(c.nodes[1], g, mvccwire.Recover(1000, time.Now().UnixMilli())))
		after := c.putAndShip(g, "after").revision

		c.expectChanges(after, after, false, fmt.Sprint("k: before @2 -> after @", after))
		for _, q := range []read.ChangeQuery{{First: 2, Last: after}, {First: 3, Last: 3}, {First: after - 1, Last: after}} {
			c.expectNoChanges(q, contents.ErrNoMoment, "has skipped revision")
		}
	})
}

// The lease makes no revision, so the base has the revision of the change, at a later log index.
func TestChangeSetGoesOnFromABaseWithItsRevision(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "v", 0))
		c.apply(g, deleteAllKeys)
		c.wait(2 * contents.ShipInterval)
		c.apply(g, mvccwire.Request(mvccwire.OpLeaseGrant, mvccwire.AppendInt(mvccwire.AppendInt(nil, 1, 600), 2, 7)))
		c.wait(2 * contents.ShipInterval)
		c.configure(catalog.Backup{Series: 100})
		c.putAndShip(g, "again")
		c.expectChanges(3, 3, false, "k: v @2 -> written later")
	})
}

// The backup has no commands from between a restore and the first base after it.
func TestChangeSetDoubtsACompactionBeforeTheFirstBaseOfARestore(t *testing.T) {
	for _, compacts := range []bool{false, true} {
		simulateRunning(t, 1, func(t *testing.T, c *cluster) {
			g := c.createBackedUp("a")
			c.apply(g, put("k", "v", 0))
			c.apply(g, deleteAllKeys)
			c.wait(2 * contents.ShipInterval)
			c.setBucketUp(false)
			g = c.replace(c.nodes[1], "a", g).Group
			c.apply(g, put("k", "again", 0))
			c.apply(g, deleteAllKeys)
			want := "k: v @2 -> written later"
			if compacts {
				c.apply(g, put("other", "v", 0))
				last := c.apply(g, deleteAllKeys)
				c.apply(g, mvccwire.Request(mvccwire.OpCompact, mvccwire.AppendInt(nil, 1, last.revision)))
				want = "k: v @2 -> "
			}
			c.setBucketUp(true)
			c.wait(4 * contents.ShipInterval)
			c.expectChanges(3, 3, compacts, want)
		})
	}
}

// The later bases have no trace of the key, and the search goes on from one of them.
func TestChangeSetFindsACompactedLaterWrite(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		for _, command := range [][]byte{put("early", "v", 0), put("late", "v", 0), put("never", "v", 0), deleteAllKeys} {
			c.apply(g, command)
		}
		for i, key := range []string{"early", "other", "late"} {
			c.apply(g, put(key, "again", 0))
			c.apply(g, deleteAllKeys)
			last := c.apply(g, put("k", "v", 0))
			c.apply(g, mvccwire.Request(mvccwire.OpCompact, mvccwire.AppendInt(nil, 1, last.revision)))
			c.wait(2 * contents.ShipInterval)
			c.configure(catalog.Backup{Series: uint64(100 + i)})
			c.wait(2 * contents.ShipInterval)
		}
		c.expectChanges(5, 5, false, "early: v @2 -> written later", "late: v @3 -> written later", "never: v @4 -> ")
	})
}

func TestChangeSetDoubtsWhatFollowsDamage(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "v", 0))
		check(t, c.ship(g, deleteAllKeys))
		c.sort()
		check(t, c.ship(g, put("other", "v", 0)))
		c.sort()
		c.expectChanges(3, 3, false, "k: v @2 -> ")

		changes := c.files("keyspaces/a/*/changes-*")
		stored, err := os.ReadFile(changes[len(changes)-1])
		check(t, err)
		stored[20] ^= 1
		check(t, os.WriteFile(changes[len(changes)-1], stored, 0o600))
		c.expectChanges(3, 3, true, "k: v @2 -> ")
		c.expectNoChanges(read.ChangeQuery{First: 3, Last: 4}, contents.ErrDamaged, "")
	})
}

func TestChangeSetOfMoreThanOneRead(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		value := strings.Repeat("v", 600<<10)
		var want []string
		for i := range 5 {
			check(t, c.write(c.nodes[1], g, put(fmt.Sprint(i), value, 0)))
			want = append(want, fmt.Sprintf("%d: %s @%d -> ", i, value, i+2))
		}
		c.apply(g, deleteAllKeys)
		c.wait(2 * contents.ShipInterval)
		if got, _, err := c.changes(read.ChangeQuery{First: 7, Last: 7}); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %.8q, %v", got, err)
		}
	})
}
