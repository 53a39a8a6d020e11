//go:build integration

package etcd_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
)

func TestFloodDelaysNeitherLeasedKeysNorOtherConnections(t *testing.T) {
	withRate(t, etcdtest.Options{}, "16KiB/s", func(t *testing.T, c *paced) {
		conn, other := c.Dial(1, "default"), c.Dial(1, "default")
		lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(c.ctx, &pb.LeaseGrantRequest{TTL: 60})).ID
		c.flood(conn, 80, 1)
		time.Sleep(2 * time.Second) // until the burst is spent
		for range 5 {
			within(t, 300*time.Millisecond, "a put with a lease", func() error {
				return txnPut(c.ctx, conn, &pb.PutRequest{Key: []byte("leader"), Lease: lease})
			})
			within(t, 300*time.Millisecond, "another connection's put", func() error {
				return tryPut(c.ctx, other, "k", "v")
			})
		}
		if failed := c.failed.Load(); failed > 0 {
			t.Errorf("%d puts of the flood have failed", failed)
		}
	})
}

func TestEveryWayToStoreDataIsPaced(t *testing.T) {
	const lease = 0x694d7f0a1b2c3d4e
	value := make([]byte, 64<<10)
	for name, write := range map[string]func(context.Context, *grpc.ClientConn) error{
		"transaction": func(ctx context.Context, conn *grpc.ClientConn) error {
			return txnPut(ctx, conn, &pb.PutRequest{Key: []byte("k"), Value: value})
		},
		"ignore_value": func(ctx context.Context, conn *grpc.ClientConn) error {
			return errOf(pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte("k"), IgnoreValue: true}))
		},
		"key of a lock": func(ctx context.Context, conn *grpc.ClientConn) error {
			return txnPut(ctx, conn, &pb.PutRequest{Key: fmt.Appendf(nil, "m/%x", lease), Value: value, Lease: lease})
		},
		"campaign": func(ctx context.Context, conn *grpc.ClientConn) error {
			return campaign(ctx, conn, lease, string(value))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRate(t, etcdtest.Options{}, "64KiB/s", func(t *testing.T, c *paced) {
				conn := c.Dial(1, "default")
				mustValue(pb.NewLeaseClient(conn).LeaseGrant(c.ctx, &pb.LeaseGrantRequest{ID: lease, TTL: 60}))
				wantError(t, tryPut(c.ctx, conn, "k", string(value)), nil)
				began := time.Now()
				for range 14 {
					wantError(t, write(c.ctx, conn), nil)
				}
				if took := time.Since(began); took < 4*time.Second || took > 6*time.Second {
					t.Errorf("15 seconds of the rate took %v, with ten saved up", took)
				}
			})
		})
	}
}

func TestProclaimIsPaced(t *testing.T) {
	withRate(t, etcdtest.Options{}, "16KiB/s", func(t *testing.T, c *paced) {
		conn := c.Dial(1, "default")
		lease := mustValue(pb.NewLeaseClient(conn).LeaseGrant(c.ctx, &pb.LeaseGrantRequest{TTL: 60})).ID
		key := fmt.Appendf(nil, "election/%x", lease)
		created := mustValue(pb.NewKVClient(conn).Put(c.ctx, &pb.PutRequest{Key: key, Lease: lease})).Header.Revision
		// The fields of a LeaderKey are its name, key, revision and lease.
		leader := mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte("election")), 2, key)
		leader = mvccwire.AppendInt(mvccwire.AppendInt(leader, 3, created), 4, lease)
		request := new(emptypb.Empty)
		request.ProtoReflect().SetUnknown(mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, leader), 2, make([]byte, 3<<10)))

		began := time.Now()
		for range 80 {
			wantError(t, conn.Invoke(c.ctx, "/v3electionpb.Election/Proclaim", request, new(emptypb.Empty)), nil)
		}
		if took := time.Since(began); took < 4*time.Second {
			t.Errorf("15 seconds of the rate took %v, with ten saved up", took)
		}
	})
}

// A put of 1 MiB needs a minute at the least rate.
func TestHowAWaitForTheRateEnds(t *testing.T) {
	for name, end := range map[string]struct {
		act   func(*paced) error
		after time.Duration
		code  codes.Code
	}{
		"time": {func(*paced) error { return nil }, 7 * time.Second, codes.ResourceExhausted},
		"rate lifted": {func(c *paced) error {
			c.setRate("off")
			return nil
		}, time.Second, codes.OK},
		"rate raised": {func(c *paced) error {
			c.setRate("1GiB/s")
			return nil
		}, time.Second, codes.OK},
		"suspension": {func(c *paced) error {
			defer c.setRate("off")
			return c.admin().Lifecycle.SetSuspended(c.ctx, "default", true)
		}, time.Second, codes.PermissionDenied},
		"node stops": {func(c *paced) error { return c.Node(1).Server.Close(c.ctx) }, 2 * time.Second, codes.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			withRate(t, etcdtest.Options{}, "16KiB/s", func(t *testing.T, c *paced) {
				c.floods.Go(func() {
					time.Sleep(time.Second) // while the put waits
					if err := end.act(c); err != nil {
						t.Error(err)
					}
				})
				began := time.Now()
				err := tryPut(c.ctx, c.Dial(1, "default"), "k", strings.Repeat("x", 1<<20))
				if took := time.Since(began); status.Code(err) != end.code || took.Truncate(time.Second/2) != end.after {
					t.Errorf("after %v: %v", took, err)
				}
				c.floods.Wait()
				isStored := c.Node(1).Keyspaces.Store().Lookup(c.Create("default")).Summary().Keys > 0
				if isStored != (err == nil) {
					t.Errorf("the put has ended with %v, and its key is stored: %t", err, isStored)
				}
				if end.code == codes.ResourceExhausted {
					wantError(t, err, rpctypes.ErrGRPCRequestTooManyRequests)
					wantError(t, equal(c.refusedByRate(), 1), nil)
				}
			})
		})
	}
}

func TestTheTimeOfAWriteIncludesItsWaitForTheRate(t *testing.T) {
	withRate(t, etcdtest.Options{}, "16KiB/s", func(t *testing.T, c *paced) {
		conn, began := c.Dial(1, "default"), time.Now()
		for range 4 {
			wantError(t, tryPut(c.ctx, conn, "k", strings.Repeat("x", 32<<10)), nil)
		}
		if tryPut(c.ctx, conn, "k", strings.Repeat("x", 1<<20)) == nil {
			t.Error("a put that needs a minute has not timed out")
		}
		waited := time.Since(began)
		measured := time.Duration(c.Node(1).Keyspaces.Tenant(c.Create("default")).Meter.Total().WriteUS) * time.Microsecond
		if waited < 4*time.Second || measured < waited*9/10 || measured > waited {
			t.Errorf("the client has waited for %v, and the keyspace says %v", waited, measured)
		}
	})
}
