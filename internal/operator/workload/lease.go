package workload

import (
	"cmp"
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// leases holds the leases that one tenant of the load keeps alive. A tenant is a simulated user of
// a keyspace, and its Mix says which requests it makes.
//
// The tenant first grants Mix.Leases leases, and then renews them in turn. All renewals share one
// gRPC stream, which carries one at a time. turn counts the renewals, and so selects the next of
// ids. cancel ends the stream.
type leases struct {
	mu     sync.Mutex
	ids    []int64
	turn   int
	stream pb.Lease_LeaseKeepAliveClient // nil before the first renewal and after a failure
	cancel context.CancelFunc
}

// grant creates a lease with the TTL of r, and returns its id. call sends the request over one of
// the tenant's connections.
func (t *tenant) grant(ctx context.Context, r *Request) (id int64, err error) {
	request := &pb.LeaseGrantRequest{TTL: int64(cmp.Or(r.TTL, defaultTTL).Seconds())}
	granted, err := call(ctx, t, pb.NewLeaseClient, pb.LeaseClient.LeaseGrant, request)
	return granted.GetID(), err
}

// keepAlive renews the tenant's next lease. But until the tenant has Mix.Leases leases, it grants a
// new one instead. It returns the kind of request that it has made, KeepAlive or Grant.
//
// The leases are not granted in advance by Load.Prepare, because those of the first tenants could
// expire before the last tenant is ready.
func (t *tenant) keepAlive(ctx context.Context, r *Request) (_ Kind, err error) {
	l := &t.leases
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.ids) < t.mix.Leases {
		id, err := t.grant(ctx, r)
		if err == nil {
			l.ids = append(l.ids, id)
			t.load.stored.Add(1)
		}
		return Grant, err
	}

	err = t.renew(l.ids[l.turn%len(l.ids)])
	if err != nil {
		l.cancel()
		l.stream = nil
	}
	l.turn++
	return KeepAlive, err
}

// renew renews one lease, and opens the stream if needed. A lease that has expired counts as a
// wrong answer. The caller holds t.leases.mu.
func (t *tenant) renew(id int64) (err error) {
	l, streamCtx := &t.leases, t.load.ctx
	if l.stream == nil {
		streamCtx, l.cancel = context.WithCancel(streamCtx)
	}
	// Send and Recv take no context. So start a timer that cancels the whole stream, and stop it
	// on return.
	defer time.AfterFunc(t.load.cfg.Timeout, l.cancel).Stop()
	if l.stream == nil {
		l.stream, err = pb.NewLeaseClient(t.Conns[0]).LeaseKeepAlive(streamCtx)
		if err != nil {
			return err
		}
	}

	_ = l.stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // if Send fails, Recv returns the error
	answer, err := l.stream.Recv()
	if err == nil && (answer.ID != id || answer.TTL <= 0) {
		return t.wrongAnswer("the renewal of lease %x gave %d s to lease %x", id, answer.TTL, answer.ID)
	}
	return err
}
