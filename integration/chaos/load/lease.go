package load

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/judge"
)

const (
	leaseClients = 2
	// leasePoll is the mean time between two reads of a lease's key. A lease that ends early by
	// less than this may go unnoticed.
	leasePoll = 200 * time.Millisecond
)

// The clients in this file check that no lease ends early. Each grants a lease, and measures the
// time from its last renewal until its key is gone (measureLease). It passes the result to the
// run's board, which fails the run if that time is shorter than the TTL. A node whose clock runs
// fast may rightly end a lease sooner: at twice the true rate, a lease of 4 s may end after 2 s. So
// the board also gets the highest rate that any clock had meanwhile.
//
// The clients run until the context l.running ends. l.pace sleeps between their steps, and returns
// false once they are to stop. k.read and k.write send one request to a node, and record it in the
// statistics of a workload, here Leases.

// clocks remembers when the monotonic clock of some node ran fast.
type clocks struct {
	mu    sync.Mutex
	spans []*fastSpan
}

// fastSpan is a period in which some node's clock ran at rate times the true speed.
type fastSpan struct {
	rate  float64
	ended time.Time // zero while it lasts
}

// FastClock tells the load that the monotonic clock of a node is about to run at rate times the
// true speed. For a jump forward, rate is infinite. The caller calls end once the clock runs
// normally. A lease that exists between the two calls may be shorter by that factor. Wall clocks
// and slow clocks cannot shorten a lease, and need no call.
func (l *Load) FastClock(rate float64) (end func()) {
	c, span := &l.clocks, &fastSpan{rate: rate}
	c.mu.Lock()
	defer c.mu.Unlock()
	// Forget the spans that ended too long ago to matter to any lease.
	c.spans = slices.DeleteFunc(c.spans, func(s *fastSpan) bool {
		return !s.ended.IsZero() && time.Since(s.ended) > time.Hour
	})
	c.spans = append(c.spans, span)
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		span.ended = time.Now()
	}
}

// fastestSince returns the highest rate of any clock from t on.
func (c *clocks) fastestSince(t time.Time) float64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	rate := 1.0
	for _, s := range c.spans {
		if s.ended.IsZero() || s.ended.After(t) {
			rate = max(rate, s.rate)
		}
	}
	return rate
}

// startLeases starts the clients, each of which measures one lease after another.
func (l *Load) startLeases(ctx context.Context) error {
	k, err := l.compactedKeyspace(ctx, firstKeyspace)
	if err != nil {
		return err
	}
	for i := range leaseClients {
		l.tasks.Go(func() {
			for r := l.random("leases", i); l.pace(l.running, jitter(r, leasePoll)); {
				k.measureLease(r)
			}
		})
	}
	return nil
}

// measureLease grants a lease with a key, renews it a few times, and waits for the key to
// disappear. It then reports the lease's lifetime to the board. Each request goes to a random node.
func (k *keyspace) measureLease(r *rand.Rand) {
	l := k.load
	lease := judge.Lease{Renewed: time.Now()}
	// The TTL is 2 to 4 seconds.
	granted, err := k.grant(Leases, l.anyNode(r), 2+r.Int64N(3))
	if err != nil {
		return
	}

	lease.ID, lease.TTL = granted.ID, time.Duration(granted.TTL)*time.Second
	key := fmt.Sprintf("lease/%x", lease.ID)
	err = k.write(Leases, l.anyNode(r), func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := kvOf(conn).Put(ctx, key, "", clientv3.WithLease(clientv3.LeaseID(lease.ID)))
		return err
	})
	endedBeforePut := rpctypes.Error(err) == rpctypes.ErrLeaseNotFound
	if !endedBeforePut && err != nil {
		return
	}

	renewals := r.IntN(4)
	if !endedBeforePut && !k.awaitLeaseEnd(r, &lease, key, renewals) {
		return
	}
	lease.Gone = time.Now()
	lease.ClockRate = l.clocks.fastestSince(lease.Renewed)
	l.board.Lease(lease)
}

// awaitLeaseEnd polls the lease's key until it is gone. Up to renewals times, it renews the lease
// once half its TTL has passed. It returns false if the clients are told to stop first.
func (k *keyspace) awaitLeaseEnd(r *rand.Rand, lease *judge.Lease, key string, renewals int) bool {
	l := k.load
	for l.pace(l.running, jitter(r, leasePoll)) {
		var gone bool
		if renewals > 0 && time.Since(lease.Renewed) > lease.TTL/2 {
			renewals--
			gone = k.renew(l.anyNode(r), lease)
		} else {
			gone = k.leaseKeyIsGone(l.anyNode(r), key)
		}
		if gone {
			return true
		}
	}
	return false
}

// leaseKeyIsGone reads key at n, and reports whether the read has succeeded and found nothing.
func (k *keyspace) leaseKeyIsGone(n Node, key string) (gone bool) {
	_ = k.read(Leases, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		got, err := kvOf(conn).Get(ctx, key)
		gone = err == nil && got.Count == 0
		return err
	})
	return gone
}

func (k *keyspace) grant(w Workload, n Node, seconds int64) (granted *pb.LeaseGrantResponse, err error) {
	err = k.write(w, n, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		granted, err = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: seconds})
		return err
	})
	return granted, err
}

// renew sends one keep-alive, and reports whether the answer says that the lease has ended.
func (k *keyspace) renew(n Node, lease *judge.Lease) (gone bool) {
	asked := time.Now()
	_ = k.write(Leases, n, func(ctx context.Context, conn *grpc.ClientConn) error {
		stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
		if err != nil {
			return err
		}
		if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}); err != nil {
			return err
		}
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		gone = response.TTL <= 0
		if !gone {
			// The node cannot have renewed the lease before the request was sent, so the TTL safely
			// counts from then.
			lease.Renewed = asked
		}
		return nil
	})
	return gone
}
