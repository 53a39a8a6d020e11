//go:build integration

package keyspaces_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/client/protocol"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/poll"
	"flotilla/server/etcd/etcdtest"
)

func TestFiguresFollowAKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		id, conn := c.Create("a"), c.Dial(1, "a")
		await := func(what string, condition func(protocol.KeyspaceStatus) bool) {
			t.Helper()
			poll.Every(50*time.Millisecond).For(2*time.Minute).Must(t, func() error {
				list := c.Node(1).Keyspaces.Figures()
				if len(list) == 2 && list[0].Group == id && condition(list[0]) {
					return nil
				}
				return fmt.Errorf("%s: %+v", what, list)
			})
		}
		put := func() { // a put that fails shows in the figures
			_, _ = pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 100<<10)})
		}
		stream, err := pb.NewWatchClient(conn).Watch(t.Context())
		if err == nil {
			err = stream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("w")}},
			})
		}

		must(t, err)
		await("in use", func(k protocol.KeyspaceStatus) bool {
			put()
			return k.Keys == 1 && k.Revision > 1 && k.SizeBytes > 100<<10 && k.WritesPerSecond > 0 &&
				k.Watches == 1 && k.Alarm == ""
		})
		await("full", func(k protocol.KeyspaceStatus) bool {
			put()
			return inside.Admin(c.Node(1).Host).ForceKeyspaceQuota(t.Context(), "a", 1<<20) == nil &&
				k.Alarm == protocol.AlarmNoSpace
		})
		c.Kill(1)
		c.Restart(1)
		await("after a restart, without a request", func(k protocol.KeyspaceStatus) bool {
			return k.Keys == 1 && k.QuotaBytes == 1<<20 && k.Watches == 0 && k.Alarm == protocol.AlarmNoSpace
		})
	})
}
