//go:build integration

package etcd_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/keyspaces"
)

// stallAfterSeal begins to replace the keyspace "a" at node 1, and stalls between the seal and the
// swap until resume is called. That returns the outcome.
func stallAfterSeal(ctx context.Context, t *testing.T, c *etcdtest.Cluster) (successor flotilla.GroupID, resume func() error) {
	node := c.Node(1)
	id, _ := node.Host.View().Keyspace("a")
	sealed, goOn, done := make(chan flotilla.GroupID, 1), make(chan struct{}), make(chan error, 1)
	confirm := func(ctx context.Context, old, successor flotilla.GroupID) error {
		_, err := node.Host.Group(old).ProposeWait(ctx, mvccwire.Seal(uint64(successor)))
		sealed <- successor
		<-goOn
		return err
	}
	saved := bytes.NewReader(savedState(t, node, id))
	go func() {
		_, _, err := admintest.Of(node.Host).Lifecycle.Replace(ctx, keyspaces.Replacement{Name: "a", State: saved, Confirm: confirm})
		done <- err
	}()
	return <-sealed, func() error {
		close(goOn)
		return <-done
	}
}

func TestAKeyspaceServesAgainIfNoSwapFollowsItsSeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Minute)
		c := etcdtest.Simulate(t, etcdtest.Options{})
		old, conn := c.Create("a"), c.Dial(1, "a")
		kv := pb.NewKVClient(conn)
		lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 2})).ID
		mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("leased"), Value: []byte("v"), Lease: lease}))
		successor, resume := stallAfterSeal(ctx, t, c)

		began := time.Now()
		mustValue(kv.Range(ctx, &pb.RangeRequest{Key: []byte("k"), Serializable: true}))
		mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("after")}))
		if waited := time.Since(began); waited < 3*time.Second || waited > 4*time.Second {
			t.Errorf("the put has waited for %v", waited)
		}
		// Nobody could renew the lease meanwhile, so it has its full time again.
		wantValue(t, conn, "leased", "v")
		time.Sleep(4 * time.Second)
		wantValue(t, conn, "leased", "")

		wantError(t, equal(flotilla.CodeOf(resume()), flotilla.CodeConflict), nil)
		view := c.Node(1).Host.View()
		if g, _ := view.FindGroup(successor); !g.Deleted || view.NameOf(old) != "a" {
			t.Errorf("the keyspaces are %v", view.Keyspaces())
		}
		wantValue(t, conn, "k", "after")
	})
}

func TestASealThatCannotBeLiftedIsAFinding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Minute)
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		c.Create("a")
		wantValue(t, c.Dial(1, "a"), "k", "")
		_, resume := stallAfterSeal(ctx, t, c)
		time.Sleep(time.Second)
		heal := c.Isolate(3)
		wantError(t, resume(), nil)
		isReported := func() bool {
			isSealOfA := func(f protocol.Finding) bool { return f.Code == "keyspace_sealed" && f.Facts.Target == "a" }
			return slices.ContainsFunc(c.Node(3).Keyspaces.Findings(), isSealOfA)
		}

		time.Sleep(5 * time.Second)
		wantError(t, equal(isReported(), true), nil)
		heal()
		eventuallyEquals(t, nil, func() error { return equal(isReported(), false) })
	})
}

func TestADeletionGoesOnWithTheSuccessorThatHasWonTheSeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Minute)
		c := etcdtest.Simulate(t, etcdtest.Options{})
		old, host := c.Create("a"), c.Node(1).Host
		wantValue(t, c.Dial(1, "a"), "k", "")
		_, resume := stallAfterSeal(ctx, t, c)
		deleted := make(chan error, 1)
		go func() { deleted <- host.Admin().DeleteKeyspace(ctx, "a") }()
		time.Sleep(time.Second)

		wantError(t, errors.Join(resume(), <-deleted), nil)
		if left := host.View().Keyspaces(); len(left) != 2 || left[0].Group != old {
			t.Errorf("the keyspaces are %v, and not just the replaced one and default", left)
		}
	})
}

func TestARestoreActsOnlyOnTheTenantThatWasConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Minute)
		c := etcdtest.Simulate(t, etcdtest.Options{})
		first, admin := c.Create("a"), c.Node(1).Host.Admin()
		wantValue(t, c.Dial(1, "a"), "k", "")
		saved := savedState(t, c.Node(1), first)
		expect := func(free bool, over flotilla.GroupID, isAllowed bool) {
			t.Helper()
			options := flotilla.RestoreOptions{State: true, Replace: true, Free: free, Over: over}
			_, err := admin.RestoreKeyspace(ctx, "a", bytes.NewReader(saved), options)
			if (err == nil) != isAllowed || (err != nil && flotilla.CodeOf(err) != flotilla.CodeConflict) {
				t.Errorf("%+v: %v", options, err)
			}
		}
		deleteAndReuse := func() {
			wantError(t, admin.DeleteKeyspace(ctx, "a"), nil)
			wantError(t, admin.ReuseKeyspaceName(ctx, "a", flotilla.ReuseOptions{}), nil)
		}

		expect(true, 0, false)
		expect(false, first, true)
		expect(false, first, true) // Its successor is the same tenant.
		deleteAndReuse()
		expect(false, first, false)
		c.Create("a")
		expect(false, first, false)
		deleteAndReuse()
		expect(true, 0, true)
	})
}

func TestAClientCannotMarkAWriteToPassASeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		conn := c.Dial(1, "default")
		wantValue(t, conn, "k", "")
		put := &pb.PutRequest{Key: []byte("k"), Value: []byte("v")}
		put.ProtoReflect().SetUnknown(mvccwire.DespiteRetirement(nil))

		_, err := pb.NewKVClient(conn).Put(t.Context(), put)
		wantError(t, equal(status.Code(err), codes.PermissionDenied), nil)
		wantValue(t, conn, "k", "")
	})
}
