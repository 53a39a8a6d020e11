package etcd_test

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"flotilla"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

var replaceOptions = flotilla.RestoreOptions{State: true, Replace: true}

func savedState(t *testing.T, n *etcdtest.Node, id flotilla.GroupID) []byte {
	t.Helper()
	var b bytes.Buffer
	wantError(t, n.Keyspaces.Store().Lookup(id).WriteState(&b), nil)
	return b.Bytes()
}

func wantValue(t *testing.T, conn *grpc.ClientConn, key, want string) {
	t.Helper()
	var got string
	eventuallyEquals(t, nil, func() (err error) {
		got, err = valueAt(t.Context(), conn, key)
		return err
	})
	wantError(t, equal(got, want), nil)
}

func watchFrom(ctx context.Context, conn *grpc.ClientConn, revision int64) pb.Watch_WatchClient {
	stream := mustValue(pb.NewWatchClient(conn).Watch(ctx))
	create := &pb.WatchCreateRequest{Key: []byte("k"), StartRevision: revision}
	// Recv has the error
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
	mustValue(stream.Recv())
	return stream
}

func TestARestoreMovesClientsAndHasWatchersListAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := testenv.Context(t, time.Minute)
		name, ca := strings.Repeat("n", 63), etcdtest.NewAuthority(t, "theirs")
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		node, old, conn := c.Node(1), c.Create(name), c.Dial(1, name)
		admin := admintest.Of(node.Host)
		foreign := c.Dial(1, name, etcdtest.WithTLS(c.ForeignTLS(ca, "app")))
		c.Trust(name, ca)
		wantError(t, admin.SetKeyspaceQuota(ctx, name, 5<<20), nil)
		lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 1000})).ID
		mustValue(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k"), Value: []byte("saved"), Lease: lease}))
		saved := savedState(t, node, old)
		last := mustValue(pb.NewKVClient(foreign).Put(ctx, &pb.PutRequest{
			Key:   []byte("k"),
			Value: []byte("later"),
		})).Header.Revision
		watch := watchFrom(ctx, conn, last+1)

		wantError(
			t,
			errOf(admin.Lifecycle.Restore(ctx, name, bytes.NewReader(saved[:len(saved)-1]), replaceOptions)),
			flotilla.ErrBadFile,
		)
		wantValue(t, conn, "k", "later")
		restored := mustValue(admin.Lifecycle.Restore(ctx, name, bytes.NewReader(saved), replaceOptions))
		wantCode(t, errOf(watch.Recv()), codes.Unavailable, "restored")
		wantError(t, equal(mustValue(watchFrom(ctx, conn, last+1).Recv()).CompactRevision, restored.Revision), nil)
		wantValue(t, conn, "k", "saved")
		wantValue(t, foreign, "k", "saved")
		wantError(t, equal(node.Keyspaces.Store().Lookup(restored.Group).Summary().Quota, 5<<20), nil)
		mustValue(pb.NewLeaseClient(conn).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease}))
		wantValue(t, conn, "k", "")

		kept := node.Host.View().NameOf(old)
		wantError(t, admin.Lifecycle.SetSuspended(ctx, kept, false), nil)
		wantValue(t, c.Dial(1, kept), "k", "later")
		again := mustValue(admin.Lifecycle.Restore(ctx, name, bytes.NewReader(saved), replaceOptions))
		if again.Revision <= restored.Revision+1 {
			t.Errorf("revision %d comes after %d", again.Revision, restored.Revision+1)
		}
	})
}
