//go:build integration

package etcd_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// paced is a simulated cluster whose keyspace "default" has a write rate.
type paced struct {
	*etcdtest.Cluster
	t *testing.T
	// ctx ends the floods, which count their puts in written and failed.
	ctx             context.Context
	floods          sync.WaitGroup
	written, failed atomic.Int64
}

func withRate(t *testing.T, o etcdtest.Options, rate string, test func(*testing.T, *paced)) {
	synctest.Test(t, func(t *testing.T) {
		c := &paced{Cluster: etcdtest.Simulate(t, o), t: t}
		c.setRate(rate)
		ctx, cancel := context.WithCancel(t.Context())
		c.ctx = ctx
		defer c.floods.Wait()
		defer cancel()
		test(t, c)
	})
}

func (c *paced) admin() admintest.Admin { return admintest.Of(c.Node(c.Running()[0]).Host) }

func (c *paced) setRate(rate string) {
	wantError(c.t, c.admin().SetKeyspace(c.t.Context(), "default", "write-rate", rate), nil)
}

// flood has so many writers put values of that size over conn.
func (c *paced) flood(conn *grpc.ClientConn, writers, size int) {
	value := strings.Repeat("x", size)
	for range writers {
		c.floods.Go(func() {
			for c.ctx.Err() == nil {
				if tryPut(c.ctx, conn, "flood", value) == nil {
					c.written.Add(int64(size))
					continue
				}
				c.failed.Add(1)
				time.Sleep(time.Second) // as a client backs off
			}
		})
	}
}

func (c *paced) refusedByRate() int64 {
	return c.Node(1).Keyspaces.Tenant(c.Create("default")).Meter.Usage().Refused.Rate
}

// within fails if call fails, or takes longer than limit.
func within(t *testing.T, limit time.Duration, what string, call func() error) {
	t.Helper()
	began := time.Now()
	if err := call(); err != nil || time.Since(began) > limit {
		t.Errorf("%s took %v: %v", what, time.Since(began), err)
	}
}

func txnPut(ctx context.Context, conn *grpc.ClientConn, put *pb.PutRequest) error {
	op := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
	return errOf(pb.NewKVClient(conn).Txn(ctx, &pb.TxnRequest{Success: []*pb.RequestOp{op}}))
}

// atOnce is longer than a call takes in a simulated cluster, and shorter than a turn at 16KiB/s.
const atOnce = 50 * time.Millisecond

// One connection floods with more writes than may wait, and does all else too.
func TestOnlyWritesWaitForTheRate(t *testing.T) {
	fewRequests := func(c *etcd.Config) { c.Limits.KeyspaceRequests = 64 }
	for name, flood := range map[string]struct {
		etcdtest.Options
		size int
	}{
		"requests": {etcdtest.Options{Server: fewRequests}, 16 << 10},
		"memory":   {etcdtest.Options{Memory: 64 << 20}, 256 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			withRate(t, flood.Options, "16KiB/s", func(t *testing.T, c *paced) {
				c.Create("neighbour")
				conn := c.Dial(1, "default")
				for range 40 {
					c.flood(conn, 1, flood.size)
					time.Sleep(77 * time.Millisecond) // so that the writers do not arrive together
				}
				if c.refusedByRate() == 0 {
					t.Error("all writes have found room to wait")
				}
				wantNoWaitForRate(t, conn)
				within(t, atOnce, "a neighbour's put", func() error {
					return tryPut(c.ctx, c.Dial(1, "neighbour"), "k", strings.Repeat("x", 1<<20))
				})
			})
		})
	}
}

// wantNoWaitForRate makes each kind of call that never waits for the write rate.
func wantNoWaitForRate(t *testing.T, conn *grpc.ClientConn) {
	ctx, kv, leases := t.Context(), pb.NewKVClient(conn), pb.NewLeaseClient(conn)
	const lease = 0x694d7f0a1b2c3d4e
	lockKey := fmt.Appendf(nil, "mutex/%x", lease)
	within(t, atOnce, "a grant", func() error {
		return errOf(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: lease, TTL: 60}))
	})
	within(t, atOnce, "a keep-alive", func() error { return errOf(idleStream(ctx, conn)) })
	within(t, atOnce, "a read", func() error { return errOf(kv.Range(ctx, everyKey())) })
	within(t, atOnce, "a transaction that reads", func() error { return errOf(kv.Txn(ctx, &pb.TxnRequest{})) })
	within(t, atOnce, "the service Lock", func() error { return campaign(ctx, conn, lease, "") })
	within(t, atOnce, "Mutex.Lock", func() error {
		return txnPut(ctx, conn, &pb.PutRequest{Key: lockKey, Lease: lease})
	})
	within(t, atOnce, "Mutex.Unlock", func() error {
		return errOf(kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: lockKey}))
	})
	within(t, atOnce, "a compaction", func() error { return errOf(kv.Compact(ctx, &pb.CompactionRequest{Revision: 2})) })
	within(t, atOnce, "a revocation", func() error {
		return errOf(leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease}))
	})
}

// campaign calls Election.Campaign, whose request has the fields name, lease and value.
func campaign(ctx context.Context, conn *grpc.ClientConn, lease int64, value string) error {
	request := new(emptypb.Empty)
	fields := mvccwire.AppendBytes(nil, 1, []byte("election"))
	fields = mvccwire.AppendInt(fields, 2, lease)
	request.ProtoReflect().SetUnknown(mvccwire.AppendBytes(fields, 3, []byte(value)))
	return conn.Invoke(ctx, "/v3electionpb.Election/Campaign", request, new(emptypb.Empty))
}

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
