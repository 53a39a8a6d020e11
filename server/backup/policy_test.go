//go:build integration

package backup_test

import (
	"errors"
	"os"
	"testing"
	"time"

	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/ship"
)

// closeAndDelete has the backup save the keyspace "a" open, then closed, and then deleted. It
// returns the file of the last catalog that has it closed, and a time at which it was.
func (c *cluster) closeAndDelete() (g wire.GroupID, closed string, at time.Time) {
	g, admin := c.createBackedUp("a"), admintest.Of(c.nodes[1].Host)
	setOpen := func(open bool) {
		check(c.t, admin.SetKeyspaceOpen(c.t.Context(), "a", open))
		c.wait(2 * contents.ShipInterval)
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
				c.wait(2 * contents.ShipInterval)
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
			_, err := admintest.Of(c.nodes[1].Host).Lifecycle.SetAside(c.t.Context(), "a")
			check(c.t, err)
		},
		"until the backup has it": func(c *cluster, g wire.GroupID) {
			c.setBucketUp(false)
			c.apply(g, put("k", "late", 0))
			admin := admintest.Of(c.nodes[1].Host)
			c.warningOf(admin, "a", steward.Gently)
			check(c.t, admin.KeepKeyspace(c.t.Context(), g))
			c.setBucketUp(true)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g, node := c.createBackedUp("a"), c.nodes[1]
				setOpen := func(open bool) {
					check(t, admintest.Of(node.Host).SetKeyspaceOpen(t.Context(), "a", open))
					c.wait(2 * contents.ShipInterval)
				}
				c.create("b")
				setOpen(true)
				c.delete("b")
				setOpen(false)
				freeName(c, g)
				c.wait(4 * contents.ShipInterval)

				now := ship.RetentionTime{Wall: time.Now(), Slowest: time.Now()}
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
		g, admin := c.createBackedUp("a"), admintest.Of(c.nodes[1].Host)
		_, err := admin.Lifecycle.SetAside(t.Context(), "a")
		check(t, err)
		c.create("a")
		check(t, admin.SetKeyspaceOpen(t.Context(), "a", true))
		c.wait(2 * contents.ShipInterval)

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
	if policy.Access.Open || contents.IsUnsound(err) != lost {
		c.t.Errorf("the policy is %+v: %v", policy.Access, err)
	}
	past, err := c.reader().Saved(ctx, at)
	check(c.t, err)
	if (len(past.Faults) > 0) != lost {
		c.t.Errorf("the restore of the cluster has the faults %q", past.Faults)
	}
	for _, name := range []string{"", "a"} {
		var faults error
		check(c.t, c.reader().Verify(ctx, name, nil, func(v read.Verdict) { faults = errors.Join(faults, v.Err) }))
		if (faults != nil) != lost {
			c.t.Errorf("the verification of %q finds %v", name, faults)
		}
	}
	check(c.t, c.reader().VerifyLatest(ctx, "", nil, func(v read.Verdict) { check(c.t, v.Err) }))
}
