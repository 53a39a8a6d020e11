//go:build integration

package etcd_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// tryWatch begins a watch, and leaves it alone.
func tryWatch(t *testing.T, conn *grpc.ClientConn) error {
	stream, err := pb.NewWatchClient(conn).Watch(t.Context())
	if err != nil {
		return err
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv has the error
	r, err := stream.Recv()
	if err == nil && r.Canceled {
		return errors.New(r.CancelReason)
	}
	return err
}

// openWatchers opens up to most connections with a watch each, until one is refused.
func openWatchers(t *testing.T, c *etcdtest.Cluster, keyspace string, most int) (conns []*grpc.ClientConn) {
	c.Create(keyspace)
	credentials := etcdtest.WithTLS(c.ClientTLS(tenantOf(keyspace)))
	for range most {
		conn := c.Dial(1, keyspace, credentials)
		if tryWatch(t, conn) != nil {
			must(t, conn.Close())
			break
		}
		conns = append(conns, conn)
	}
	return conns
}

func TestALeakKeepsNoSmallNeighbourOutAndNobodyIsClosed(t *testing.T) {
	for name, full := range map[string]struct {
		memory int64
		limits etcd.Limits
		wanted int
	}{
		"connections": {0, etcd.Limits{Connections: 36, KeyspaceConnections: 18}, 3},
		"memory":      {32 << 20, etcd.Limits{}, 5},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := etcdtest.Simulate(t, etcdtest.Options{
					TLS:    true,
					Memory: full.memory,
					Server: func(c *etcd.Config) { c.Limits = full.limits },
				})
				leaked := append(openWatchers(t, c, "first", 1000), openWatchers(t, c, "second", 1000)...)
				time.Sleep(time.Minute) // All have long been idle.

				shop := openWatchers(t, c, "shop", full.wanted)
				if len(shop) != full.wanted {
					t.Fatalf("the neighbour has got %d of %d connections", len(shop), full.wanted)
				}
				must(t, tryPut(t.Context(), shop[0], "other", "v"))
				time.Sleep(time.Minute) // A connection that was sent away would be closed by now.
				for i, conn := range leaked {
					if state := conn.GetState(); state != connectivity.Ready {
						t.Errorf("connection %d of %d is %v", i, len(leaked), state)
					}
				}
			})
		})
	}
}
