//go:build integration

package library_test

import (
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/inside"
)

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
