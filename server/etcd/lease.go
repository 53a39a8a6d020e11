package etcd

import (
	"context"
	"errors"
	"io"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
	"flotilla/server/internal/stack"
)

const (
	// A keep-alive is a request to renew a lease. A client sends any number of them on one
	// LeaseKeepAlive stream. keepAliveWindow is how many of one stream's keep-alives may be in
	// progress at a time.
	keepAliveWindow = 1024
	// unansweredMemory is reserved for a keep-alive from its arrival until it is answered.
	// renewingMemory is reserved in addition while its lease is being renewed.
	unansweredMemory = 512
	renewingMemory   = 8 << 10
)

// minTTL returns the shortest TTL of a lease, in seconds. As in etcd, it is one and a half election
// timeouts, rounded up.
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
	request := mvccwire.AppendInt(nil, etcdfield.LeaseGrantRequestTTL, ttl)
	request = mvccwire.AppendInt(request, etcdfield.LeaseGrantRequestID, id)
	return c.propose(mvccwire.OpLeaseGrant, request)
}

func (c *call) leaseRevoke(request []byte) (encoded, error) {
	return c.reply(c.propose(mvccwire.OpLeaseRevoke, request))
}

func (c *call) leaseLeases([]byte) (encoded, error) {
	return c.reply(answerOf(c.scan(mvccwire.Request(mvccwire.OpLeases, nil), linearizableRead)))
}

// leaseTimeToLive serves LeaseTimeToLive. The state machine knows only the granted TTL. Deadlines
// are kept on the leader's clock, so the leader is asked for the time that is left. The exception
// is a keyspace that follows a source. The source may have answered the query, and its answer has
// the time left already.
func (c *call) leaseTimeToLive(request []byte) (encoded, error) {
	answer, err := answerOf(c.scan(mvccwire.Request(mvccwire.OpLeaseInfo, request), linearizableRead))
	if err != nil {
		return nil, err
	}

	var r pb.LeaseTimeToLiveResponse
	if err := decode(answer.Message, &r); err != nil {
		return nil, err
	}
	if r.TTL > 0 && !c.answeredBySource {
		c.stopwatch.Enter(diagnose.Quorum)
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

// renewal is one keep-alive of a stream. response and err are its outcome, and are valid once
// keepAlives.awaitOutcome has returned nil.
type renewal struct {
	lease    int64
	response encoded
	err      error
	// requestReservation holds renewingMemory while the renewal counts against the keyspace's limit
	// on requests. It is nil if the renewal is not counted; see countAsRequest.
	requestReservation *budget.Reservation
	// done is closed when the outcome is set. It is nil if the stream's answering goroutine (see
	// keepAlives) is to carry out the renewal itself.
	done chan struct{}
	// answered is nil unless unansweredMemory could not be reserved for this renewal. The reading
	// goroutine must then read no further request until this one is answered. It waits on this
	// channel, which is closed once the response is sent.
	answered chan struct{}
}

// keepAlives is the state of one LeaseKeepAlive stream. From its second keep-alive on, it has two
// goroutines. The reading one receives requests, starts their renewals, and queues them in renewals
// (begin). The answering one (serveConcurrently) sends their responses in that order.
//
// A renewal is carried out in one of three ways:
//   - The answering goroutine does it, if no other renewal is unanswered.
//   - Otherwise a new goroutine does it, so that many renewals run concurrently.
//   - The reading goroutine does it, which slows the stream down, if the keyspace has no room in
//     its limit on requests or in its memory. The first two ways need that room.
type keepAlives struct {
	*call
	renewals chan *renewal
	// unanswered counts the queued renewals, and the one that is being answered.
	unanswered atomic.Int32
	// unansweredReservation holds the memory that is reserved for unanswered renewals.
	unansweredReservation *budget.Reservation
}

// leaseKeepAlive serves a LeaseKeepAlive stream.
func (c *call) leaseKeepAlive() error {
	stack.Grow16KiB()
	// Many streams have only one keep-alive, as those of KeepAliveOnce do. A queue and a second
	// goroutine would cost more than that renewal, so they wait for the second.
	k := &keepAlives{call: c}
	first, err := k.receive()
	if err != nil {
		return unlessEOF(err)
	}
	k.execute(first)
	if first.err != nil {
		return first.err
	}
	if err := c.send(first.response); err != nil {
		return err
	}
	second, err := k.receive()
	if err != nil {
		return unlessEOF(err)
	}
	return k.serveConcurrently(second)
}

// unlessEOF returns the error of a read, or nil if the client has only ended its stream.
func unlessEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// serveConcurrently serves the stream from its second keep-alive on. It answers in the order of the
// requests, but renews many leases concurrently, so that they share the round trip to the leader.
func (k *keepAlives) serveConcurrently(second *renewal) error {
	c := k.call
	k.renewals = make(chan *renewal, keepAliveWindow)
	k.unansweredReservation = c.keyspace.tenant.Memory.Reservation()
	defer k.unansweredReservation.Close()

	var readErr error
	c.server.running.Go(func() {
		defer close(k.renewals)
		defer c.server.guard.Recover(c.keyspace.id, panicLabelRequest, &readErr)
		for r := second; readErr == nil; {
			readErr = k.begin(r)
			if readErr == nil {
				r, readErr = k.receive()
			}
		}
	})
	for r := range k.renewals {
		if err := k.awaitOutcome(r); err != nil {
			return err
		}
		if err := c.send(r.response); err != nil {
			return err
		}
		k.unanswered.Add(-1)
		if r.answered != nil {
			close(r.answered)
		} else {
			// Release this renewal's share of the reservation.
			k.unansweredReservation.Split(unansweredMemory).Close()
		}
	}
	return unlessEOF(readErr)
}

// receive reads one keep-alive.
func (k *keepAlives) receive() (*renewal, error) {
	var request pb.LeaseKeepAliveRequest
	message, err := k.recv()
	if err == nil {
		err = decode(message, &request)
	}
	return &renewal{lease: request.ID}, err
}

// begin queues a keep-alive, and starts its renewal in one of the three ways.
func (k *keepAlives) begin(r *renewal) error {
	if k.unansweredReservation.TryTake(unansweredMemory) != nil {
		r.answered = make(chan struct{})
	}

	// If the answering goroutine is idle, leave the renewal to it. That is cheaper than a new
	// goroutine, which would first have to grow its stack.
	if k.unanswered.Add(1) == 1 && k.countAsRequest(r) {
		k.renewals <- r // the queue is empty, so this does not block
		return nil
	}

	r.done = make(chan struct{})
	select {
	case k.renewals <- r:
	case <-k.ctx.Done():
		return context.Cause(k.ctx)
	}
	if k.countAsRequest(r) {
		k.executeInBackground(r)
		return nil
	}

	// The keyspace is at its limit on requests, or has no memory. A refusal could cost the client
	// its lease. So renew it in this goroutine, which reads no further request meanwhile.
	k.execute(r)
	if r.answered != nil {
		select {
		case <-r.answered:
		case <-k.ctx.Done():
			return context.Cause(k.ctx)
		}
	}
	return nil
}

// countAsRequest counts r as a request of the keyspace if its limit on requests and its memory
// allow that, and reports whether it did. Only then may the stream's next keep-alive be read while
// r is in progress.
//
// Keep-alives come in bursts and can wait, whereas other requests are refused at the limit. So
// keep-alives use only half of the limit.
func (k *keepAlives) countAsRequest(r *renewal) bool {
	requests := &k.keyspace.requests
	memory := k.keyspace.tenant.Memory.Reservation()
	lacksMemory := r.answered != nil
	halfUsed := int(requests.amount.Load()) >= requests.limit/2
	if lacksMemory || halfUsed || memory.TryTake(renewingMemory) != nil || !requests.take(1) {
		memory.Close()
		return false
	}
	r.requestReservation = memory
	return true
}

// execute renews the lease of r, and sets its outcome.
func (k *keepAlives) execute(r *renewal) {
	r.err = k.server.guard.Do(k.keyspace.id, panicLabelRequest, func() (err error) {
		r.response, err = k.reply(k.renew(r.lease))
		return err
	})
	if r.done != nil {
		close(r.done)
	}
	if r.requestReservation != nil {
		k.keyspace.requests.add(-1)
		r.requestReservation.Close()
	}
}

// executeInBackground carries out r in a new goroutine. A panic there ends the stream.
func (k *keepAlives) executeInBackground(r *renewal) {
	k.server.running.Go(func() {
		err := k.server.guard.Do(k.keyspace.id, panicLabelRequest, func() error {
			k.execute(r)
			return nil
		})
		if err != nil {
			k.abort(err)
		}
	})
}

// awaitOutcome waits for the outcome of r, or carries r out if it was left to the answering
// goroutine.
func (k *keepAlives) awaitOutcome(r *renewal) error {
	if r.done == nil {
		k.execute(r)
		return r.err
	}
	select {
	case <-r.done:
		return r.err
	case <-k.ctx.Done():
		return context.Cause(k.ctx)
	}
}

// renew renews the lease id, and retries after transient errors.
//
// A leader that does not answer may be about to be replaced, and the client's lease runs out while
// it waits. Renewing twice is harmless. So renew gives the first try only one election timeout, and
// then makes another. Each try gets twice the time of the last, so that a slow leader still
// succeeds.
func (c *call) renew(id int64) (mvccwire.Answer, error) {
	cfg, try := &c.server.cfg, c.withContext(c.ctx)
	defer try.releaseResponse()
	for began, timeout := time.Now(), cfg.ElectionTimeout; ; timeout *= 2 {
		ctx, cancel := context.WithTimeout(c.ctx, timeout)
		try.ctx = ctx
		answer, err := try.propose(
			mvccwire.OpLeaseRenew, mvccwire.AppendInt(nil, etcdfield.LeaseKeepAliveRequestID, id),
		)
		cancel()
		if !IsTransient(err) || time.Since(began) > c.lastRenewalTry(err) {
			return answer, err
		}
		if c.server.ctx.Err() != nil || syncutil.Sleep(c.ctx, maxRetryBackoff) != nil {
			return answer, err
		}
	}
}

// lastRenewalTry returns how long after the start of a renewal another try may still begin, if the
// last one has failed with err. The client expects an answer within the request timeout, or sooner
// if it requires a leader and there is none. No try begins in the election timeout before that.
func (c *call) lastRenewalTry(err error) time.Duration {
	cfg := &c.server.cfg
	if c.needsLeader && errors.Is(err, rpctypes.ErrGRPCNoLeader) {
		return cfg.leaderWait() - cfg.ElectionTimeout
	}
	return cfg.requestTimeout() - cfg.ElectionTimeout
}

// IsTransient reports whether the same request may succeed at this node a moment after it has
// failed with err.
func IsTransient(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || isOverload(err)
}
