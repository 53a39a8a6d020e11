//go:build integration

package backup

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// closeAndDelete has the backup save the keyspace "a" open, then closed, and then deleted. It
// returns the file of the last catalog that has it closed, and a time at which it was.
func (c *cluster) closeAndDelete() (g wire.GroupID, closed string, at time.Time) {
	g, admin := c.createBackedUp("a"), admintest.Of(c.nodes[1].host)
	setOpen := func(open bool) {
		check(c.t, admin.SetKeyspaceOpen(c.t.Context(), "a", open))
		c.wait(2 * shipInterval)
	}
	setOpen(true)
	setOpen(false)
	at = time.Now()
	c.wait(time.Second)
	closed = c.added("groups/0/*", func() { c.delete("a") })[0]
	return g, closed, at
}

func TestPolicyOfADeletedKeyspaceIsExactOrRefused(t *testing.T) {
	for name, harm := range map[string]func(string) error{
		"lost":    os.Remove,
		"damaged": func(file string) error { return os.Truncate(file, 50) },
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g, closed, at := c.closeAndDelete()
				c.create("b")
				c.wait(2 * shipInterval)
				c.expectPolicyLost(g, at, false)
				check(t, harm(closed))
				c.expectPolicyLost(g, at, true)
			})
		})
	}
}

// Neither deletes a group. The catalogs around the deletion of "b" stay, and have "a" open.
func TestRetentionKeepsTheLastPolicyOfAKeyspaceThatIsSetAside(t *testing.T) {
	for name, freeName := range map[string]func(*cluster, wire.GroupID){
		"for good": func(c *cluster, _ wire.GroupID) {
			_, err := admintest.Of(c.nodes[1].host).Lifecycle.SetAside(c.t.Context(), "a")
			check(c.t, err)
		},
		"until the backup has it": func(c *cluster, g wire.GroupID) {
			c.setBucketUp(false)
			c.apply(g, put("k", "late", 0))
			admin := admintest.Of(c.nodes[1].host)
			c.warningOf(admin, "a", steward.Gently)
			check(c.t, admin.KeepKeyspace(c.t.Context(), g))
			c.setBucketUp(true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g, node := c.createBackedUp("a"), c.nodes[1]
				setOpen := func(open bool) {
					check(t, admintest.Of(node.host).SetKeyspaceOpen(t.Context(), "a", open))
					c.wait(2 * shipInterval)
				}
				c.create("b")
				setOpen(true)
				c.delete("b")
				setOpen(false)
				freeName(c, g)
				c.wait(4 * shipInterval)

				now := retentionTime{wall: time.Now(), slowest: time.Now()}
				_, err := c.retainAt(node, c.openTarget(), now)
				check(t, err)
				if policy, err := c.reader().Terms(t.Context(), "a", g); err != nil || policy.Access.Open {
					t.Errorf("the policy is %+v: %v", policy.Access, err)
				}
			})
		})
	}
}

func TestKeyspaceThatIsSetAsideTakesNoPolicyFromTheNextTenant(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, admin := c.createBackedUp("a"), admintest.Of(c.nodes[1].host)
		_, err := admin.Lifecycle.SetAside(t.Context(), "a")
		check(t, err)
		c.create("a")
		check(t, admin.SetKeyspaceOpen(t.Context(), "a", true))
		c.wait(2 * shipInterval)

		if policy, err := c.reader().Terms(t.Context(), "a", g); err != nil || policy.Access.Open {
			t.Errorf("the policy is %+v: %v", policy.Access, err)
		}
	})
}

// expectPolicyLost checks that the restores and the verifications agree about the policy of "a".
func (c *cluster) expectPolicyLost(g wire.GroupID, at time.Time, lost bool) {
	c.t.Helper()
	ctx := c.t.Context()
	policy, err := c.reader().Terms(ctx, "a", g)
	if policy.Access.Open || IsUnsound(err) != lost {
		c.t.Errorf("the policy is %+v: %v", policy.Access, err)
	}
	past, err := c.reader().Saved(ctx, at)
	check(c.t, err)
	if (len(past.Faults) > 0) != lost {
		c.t.Errorf("the restore of the cluster has the faults %q", past.Faults)
	}
	for _, name := range []string{"", "a"} {
		var faults error
		check(c.t, c.reader().Verify(ctx, name, nil, func(v Verdict) { faults = errors.Join(faults, v.Err) }))
		if (faults != nil) != lost {
			c.t.Errorf("the verification of %q finds %v", name, faults)
		}
	}
	check(c.t, c.reader().VerifyLatest(ctx, "", nil, func(v Verdict) { check(c.t, v.Err) }))
}

// The gap between the two would look like a loss.
func TestCatalogsAroundADeletionExpireTogether(t *testing.T) {
	const keep, days = 3 * dayMillis, 20
	var history History
	for day := range int64(days) {
		now := day * dayMillis
		for hour := range int64(3) {
			e := records.Extent{
				Kind: records.KindSnapshot,
				To:   wire.Index(3*day + hour),
				Last: now + hour*time.Hour.Milliseconds(),
			}
			if e.To > 3 {
				e.Revision = 1
			}
			history.pieces = append(history.pieces, piece{Extent: e})
		}
		expired, _ := expiredPieces(&history, false, now+dayMillis/2, keep)
		history.pieces = slices.DeleteFunc(history.pieces, func(p piece) bool {
			return slices.ContainsFunc(expired, func(x piece) bool { return x.To == p.To })
		})

		for i, p := range history.pieces[1:] {
			if before := history.pieces[i]; before.Revision != p.Revision && before.To+1 != p.To {
				t.Fatalf("on day %d the deletion lies between the catalogs %d and %d", day, before.To, p.To)
			}
		}
	}
}
