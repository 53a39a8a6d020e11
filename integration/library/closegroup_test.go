//go:build integration

package library_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/inside"
)

func TestDeletionNeedsTheGroupsMajority(t *testing.T) {
	withKeyspaceCluster(t, 5, func(t *testing.T, c *testCluster) {
		ctx, admin := t.Context(), inside.Admin(c.hosts[1])
		id := createKeyspace(t, c.hosts[1], "a")
		entry, _ := c.hosts[1].View().FindGroup(id)
		c.close(entry.Voters[1])
		c.close(entry.Voters[2])
		sleepFor(t, 5*time.Second)
		wantErr(t, admin.DeleteKeyspace(ctx, "a"), &flotilla.Error{Code: flotilla.CodeUnsafe})
		_, err := admin.CreateKeyspace(ctx, "a")
		wantErr(t, err, flotilla.ErrKeyspaceExists)
		check(t, admin.ForceDeleteKeyspace(ctx, "a"))
		_, err = admin.FindKeyspace(ctx, "a")
		wantErr(t, err, flotilla.ErrNoKeyspace)
	})
}

// The group is closed as by a node that fails before it notifies group 0.
func TestInterruptedDeletionFinishes(t *testing.T) {
	withKeyspaceCluster(t, 3, func(t *testing.T, c *testCluster) {
		ctx, h := t.Context(), c.hosts[1]
		id := createKeyspace(t, h, "a")
		leader, err := h.Group(id).WaitLeader(ctx)
		check(t, err)
		_, err = h.Call(ctx, leader, "flotilla.close", []byte{byte(id)})
		check(t, err)
		for node, h := range c.hosts {
			if _, err := h.Group(id).Propose(ctx, []byte("late")); err == nil {
				t.Errorf("node %d acknowledges a write to a closed group", node)
			}
		}
		sleepFor(t, 3*time.Second)
		_, err = inside.Admin(h).FindKeyspace(ctx, "a")
		wantErr(t, err, flotilla.ErrNoKeyspace)
	})
}

// The group closes while group 0 has no majority, so the deletion cannot finish.
func TestRepeatedDeletionSaysThatTheGroupIsClosed(t *testing.T) {
	withKeyspaceCluster(t, 5, func(t *testing.T, c *testCluster) {
		ctx := t.Context()
		id := createKeyspace(t, c.hosts[1], "a")
		entry, _ := c.hosts[1].View().FindGroup(id)
		for node := range c.addrs {
			if node != entry.Voters[0] && node != entry.Voters[1] {
				c.close(node)
			}
		}

		sleepFor(t, 5*time.Second)
		leader, err := c.hosts[entry.Voters[0]].Group(id).WaitLeader(ctx)
		check(t, err)
		h := c.hosts[leader]
		_, err = h.Call(ctx, leader, "flotilla.close", []byte{byte(id)})
		check(t, err)
		for _, repeat := range []func(context.Context) error{
			func(ctx context.Context) error { return h.Admin().DeleteKeyspace(ctx, "a") },
			func(ctx context.Context) error { return inside.Admin(h).ForceDeleteKeyspace(ctx, "a") },
			func(ctx context.Context) error { return h.Admin().DeleteGroup(ctx, id) },
		} {
			ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
			err := repeat(ctx)
			if flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome || !strings.Contains(err.Error(), "it is closed") {
				t.Errorf("the repeated deletion says: %v", err)
			}
			cancel()
		}
	})
}

// A bad command stops a group on a majority, so it can no longer close. Neither can it acknowledge
// anything.
func TestGroupThatIsOutOfServiceIsDeletedWithoutForce(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx, h := t.Context(), c.hosts[1]
		id, err := h.Admin().CreateGroup(ctx, "", nil)
		check(t, err)
		add(t, h, id, 1)
		_, err = h.Group(id).Propose(ctx, []byte("no number"))
		wantErr(t, err, &flotilla.Error{Code: flotilla.CodeUnknownOutcome})
		sleepFor(t, 5*time.Second)
		check(t, h.Admin().DeleteGroup(ctx, id))
	})
}
