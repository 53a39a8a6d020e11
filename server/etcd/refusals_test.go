package etcd_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/inside"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestUsageAndRefusalsCountForTheirKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Server: func(c *etcd.Config) {
			c.Limits = etcd.Limits{KeyspaceStreams: 2, KeyspaceWatches: 1, RequestBytes: 16 << 10}
		}})
		id := c.Create("busy")
		ctx, conn, node := t.Context(), c.Dial(1, "busy"), c.Node(1)
		node.Keyspaces.SetBackupFigures(func(g flotilla.GroupID) *protocol.KeyspaceBackup {
			return &protocol.KeyspaceBackup{Revision: int64(g)}
		})
		mustValue(pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 600}))
		mustValue(pb.NewKVClient(conn).Range(ctx, everyKey()))
		mustValue(valueAt(ctx, conn, "k"))
		watch := mustValue(pb.NewWatchClient(conn).Watch(ctx))
		for range 3 {
			wantError(
				t,
				watch.Send(&pb.WatchRequest{
					RequestUnion: &pb.WatchRequest_CreateRequest{
						CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")},
					},
				}),
				nil,
			)
			mustValue(watch.Recv())
		}

		wantError(t, errOf(mustValue(pb.NewWatchClient(conn).Watch(ctx)).Recv()), errBusy)
		wantError(t, tryPut(ctx, conn, "k", strings.Repeat("v", 17<<10)), rpctypes.ErrGRPCRequestTooLarge)
		wantError(t, inside.Admin(node.Host).SetKeyspaceQuota(ctx, "busy", 4<<10), nil)
		wantError(t, tryPut(ctx, conn, "k", strings.Repeat("v", 8<<10)), rpctypes.ErrGRPCNoSpace)
		wantError(t, tryPut(ctx, conn, "", "no limit refuses this"), rpctypes.ErrGRPCEmptyKey)

		figures := func() string {
			list := node.Keyspaces.Figures()
			k, u := list[0], list[0].Usage
			return fmt.Sprint(
				u.Total.Reads,
				u.Total.Writes,
				k.Leases,
				u.Connections,
				u.Refused,
				u.Total.ReceivedBytes > 25<<10,
				k.Backup.Revision == int64(k.Group),
				list[1].Usage == protocol.KeyspaceUsage{},
			)
		}
		refused := protocol.Refusals{Streams: 1, Watches: 2, Size: 1, Space: 1}
		eventuallyEquals(t, nil, func() error {
			return equal(figures(), fmt.Sprint(2, 2, 1, 1, refused, true, true, true))
		})
		wantError(t, conn.Close(), nil)
		eventuallyEquals(t, nil, func() error {
			return equal(figures(), fmt.Sprint(2, 2, 1, 0, refused, true, true, true))
		})
		eventuallyEquals(t, nil, func() error { // falling asleep is no election
			return equal(
				slices.ContainsFunc(node.Host.AwakeReplicas(), func(g flotilla.GroupStatus) bool { return g.ID == id }),
				false,
			)
		})
		events := fmt.Sprint(node.Keyspaces.Recent(ctx, "busy").Events)
		for _, want := range []string{
			"created as group", "node 1 leads", "the quota is now 4.0 KiB", "NOSPACE raised",
			"limit on watches at node 1: 2",
		} {
			if strings.Count(events, want) != 1 {
				t.Errorf("want %q once among the events: %s", want, events)
			}
		}
	})
}
