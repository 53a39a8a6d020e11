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
	"google.golang.org/grpc"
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
