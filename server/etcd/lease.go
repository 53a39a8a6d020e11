package etcd

import (
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/budget"
	"flotilla/internal/etcdfield"
	"flotilla/internal/pause"
	"flotilla/mvcc/mvccwire"
)

const (
	// keepAliveWindow is the number of one stream's keep-alives that may be under way.
	keepAliveWindow = 1024
	// renewalMemory is counted for a keep-alive until it is answered, and renewingMemory while it has a goroutine.
	renewalMemory  = 512
	renewingMemory = 8 << 10
)

// minTTL is the shortest lease in seconds. As in etcd, it outlasts one and a half election timeouts.
func (c *Config) minTTL() int64 { return int64(math.Ceil(1.5 * c.ElectionTimeout.Seconds())) }

func newLeaseID() int64 { return 1 + rand.Int64N(math.MaxInt64) }

func (c *call) leaseGrant(request []byte) (encoded, error) {
	var r pb.LeaseGrantRequest
	if err := decode(request, &r); err != nil {
		return nil, err
	}
	if r.ID == 0 {
		r.ID = newLeaseID()
	}
	return c.reply(c.grant(r.ID, r.TTL))
}

func (c *call) grant(id, ttl int64) (mvccwire.Answer, error) {
	ttl = max(ttl, c.server.cfg.minTTL())
	request := mvccwire.AppendInt(mvccwire.AppendInt(nil, etcdfield.LeaseGrantRequestTTL, ttl), etcdfield.LeaseGrantRequestID, id)
	return c.propose(mvccwire.OpLeaseGrant, request)
}

func (c *call) leaseRevoke(request []byte) (encoded, error) {
	return c.reply(c.propose(mvccwire.OpLeaseRevoke, request))
}

func (c *call) leaseLeases([]byte) (encoded, error) {
	return c.reply(answerOf(c.scan(mvccwire.Request(mvccwire.OpLeases, nil), false)))
}

func (c *call) leaseTimeToLive(request []byte) (encoded, error) {
	answer, err := answerOf(c.scan(mvccwire.Request(mvccwire.OpLeaseInfo, request), false))
	if err != nil {
		return nil, err
	}
	var r pb.LeaseTimeToLiveResponse
	if err := decode(answer.Message, &r); err != nil {
		return nil, err
	}
	if r.TTL > 0 {
		left, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) (time.Duration, error) {
			return c.server.node.TimeToLive(ctx, c.keyspace.id, r.ID, time.Duration(r.GrantedTTL)*time.Second)
		})
		if err != nil {
			return nil, err
		}
		r.TTL = int64(left / time.Second)
	}
	r.Header = c.header(answer.Revision)
	return encode(&r)
}

// renewal is one keep-alive of a stream. Its outcome is valid once done is closed.
type renewal struct {
	done     chan struct{}
	response encoded
	err      error
	// answered is nil if the renewal's memory is paid for. Otherwise it is closed once the response is sent.
	answered chan struct{}
}

// leaseKeepAlive answers in the order of the requests, but renews many leases at once, so that they share the way to the leader.
func (c *call) leaseKeepAlive() error {
	renewals := make(chan *renewal, keepAliveWindow)
	var ended error
	memory := c.keyspace.tenant.Memory.Hold()
	defer memory.Close()
	c.server.running.Go(func() {
		defer close(renewals)
		ended = c.beginRenewals(renewals, memory)
	})
	for r := range renewals {
		if <-r.done; r.err != nil {
			return r.err
		}
		if err := c.send(r.response); err != nil {
			return err
		}
		if r.answered != nil {
			close(r.answered)
		} else {
			memory.Split(renewalMemory).Close()
		}
	}
	if errors.Is(ended, io.EOF) {
		return nil
	}
	return ended
}

func (c *call) beginRenewals(renewals chan<- *renewal, memory *budget.Hold) error {
	for {
		var request pb.LeaseKeepAliveRequest
		message, err := c.recv()
		if err == nil {
			err = decode(message, &request)
		}
		if err != nil {
			return err
		}
		r, id := &renewal{done: make(chan struct{})}, request.ID
		if memory.TryTake(renewalMemory) != nil {
			r.answered = make(chan struct{})
		}
		select {
		case renewals <- r:
		case <-c.ctx.Done():
			return context.Cause(c.ctx)
		}
		renew := func() {
			defer close(r.done)
			r.response, r.err = c.reply(c.renew(id))
		}
		// Without room the stream slows down, because a refusal could cost the lease.
		if r.answered == nil && c.inBackground(renew) {
			continue
		}
		if renew(); r.answered != nil {
			select {
			case <-r.answered:
			case <-c.ctx.Done():
				return context.Cause(c.ctx)
			}
		}
	}
}

// inBackground starts renew in a goroutine if the keyspace has room for that, and reports whether it has.
// Keep-alives come in bursts. They leave half of the limit to requests that would be refused.
func (c *call) inBackground(renew func()) bool {
	all, memory := &c.keyspace.requests, c.keyspace.tenant.Memory.Hold()
	if int(all.amount.Load()) >= all.limit/2 || memory.TryTake(renewingMemory) != nil || !all.take(1) {
		memory.Close()
		return false
	}
	c.server.running.Go(func() {
		defer memory.Close()
		defer all.add(-1)
		renew()
	})
	return true
}

// renew gives a lease its full time. Renewing twice is harmless, so it does not wait long for one leader, which may be about to be
// replaced: the client's own deadline runs meanwhile. Each try gets twice the time of the last, so a slow leader still succeeds.
func (c *call) renew(id int64) (mvccwire.Answer, error) {
	cfg, try := &c.server.cfg, c.under(c.ctx)
	defer try.dropAnswer()
	for began, patience := time.Now(), cfg.ElectionTimeout; ; patience *= 2 {
		ctx, cancel := context.WithTimeout(c.ctx, patience)
		try.ctx = ctx
		answer, err := try.propose(mvccwire.OpLeaseRenew, mvccwire.AppendInt(nil, etcdfield.LeaseKeepAliveRequestID, id))
		cancel()
		limit := cfg.requestTimeout() - cfg.ElectionTimeout
		if c.needsLeader && errors.Is(err, rpctypes.ErrGRPCNoLeader) {
			limit = cfg.leaderWait() - cfg.ElectionTimeout
		}
		if !mayPass(err) || time.Since(began) > limit || c.server.life.Err() != nil || pause.For(c.ctx, maxRetryPause) != nil {
			return answer, err
		}
	}
}

// mayPass reports whether the same request may succeed at this node a moment after it has failed with err.
func mayPass(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests)
}
