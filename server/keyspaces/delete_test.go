package keyspaces_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

func TestDeletionNeedsTheKeyspacesMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 5})
		ctx := t.Context()
		id, err := c.Node(1).Host.Admin().CreateKeyspace(ctx, "a")
		testenv.Must(t, err)
		time.Sleep(time.Second)
		entry, _ := c.Node(1).Host.View().FindGroup(id)
		admin := admintest.Of(c.Node(entry.Voters[0]).Host)
		c.Kill(entry.Voters[1])
		c.Kill(entry.Voters[2])
		time.Sleep(5 * time.Second)

		if err := admin.DeleteKeyspace(ctx, "a"); flotilla.CodeOf(err) != flotilla.CodeUnsafe {
			t.Errorf("a deletion without a majority: %v", err)
		}
		if _, err := admin.CreateKeyspace(ctx, "a"); !errors.Is(err, flotilla.ErrKeyspaceExists) {
			t.Errorf("the refused deletion has freed the name: %v", err)
		}
		testenv.Must(t, admin.ForceDeleteKeyspace(ctx, "a"))
		if _, err := admin.FindKeyspace(ctx, "a"); !errors.Is(err, flotilla.ErrNoKeyspace) {
			t.Errorf("the keyspace has outlasted a forced deletion: %v", err)
		}
	})
}

// The group closes while group 0 has no majority, so the deletion cannot finish.
func TestRepeatedDeletionSaysThatTheKeyspaceIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 5})
		ctx := t.Context()
		id, err := c.Node(1).Host.Admin().CreateKeyspace(ctx, "a")
		testenv.Must(t, err)
		time.Sleep(time.Second)
		entry, _ := c.Node(1).Host.View().FindGroup(id)
		for node := flotilla.NodeID(1); node <= 5; node++ {
			if node != entry.Voters[0] && node != entry.Voters[1] {
				c.Kill(node)
			}
		}

		time.Sleep(5 * time.Second)
		leader, err := c.Node(entry.Voters[0]).Host.Group(id).WaitLeader(ctx)
		testenv.Must(t, err)
		h := c.Node(leader).Host
		_, err = h.Call(ctx, leader, "flotilla.close", []byte{byte(id)})
		testenv.Must(t, err)
		for _, repeat := range []func(context.Context) error{
			func(ctx context.Context) error { return h.Admin().DeleteKeyspace(ctx, "a") },
			func(ctx context.Context) error { return admintest.Of(h).ForceDeleteKeyspace(ctx, "a") },
			func(ctx context.Context) error { return h.Admin().DeleteGroup(ctx, id) },
		} {
			err := repeat(testenv.Context(t, 3*time.Second))
			if flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome || !strings.Contains(err.Error(), "it is closed") {
				t.Errorf("the repeated deletion says: %v", err)
			}
		}
	})
}
