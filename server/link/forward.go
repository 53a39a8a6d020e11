package link

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/record"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// A keyspace that follows a source, here called the copy, can forward its clients' writes to that
// source. This file has the side of the keyspace's leader, where a runner does the work of
// following. forwarder.go has the side of the node to which the client is connected. A write takes
// these steps:
//
//  1. The client's node checks the rights, and sends the request to the leader.
//  2. The leader checks that it has a live session, which is the watch by which the source's
//     revisions reach the copy. If not, the write is blocked: it has no effect, and may be sent
//     again. A blockedError gives the reason, and is "" if nothing is blocked.
//  3. The leader sends the write to the source, and records the outcome.
//  4. It waits briefly until the write's revision has reached the copy, and replies.
//
// All requests go through the leader, so that it can tell their revisions from those of clients
// that write to the source directly. r.writers, a writerLog, keeps the records for that.

const (
	// writeTimeout bounds the wait for the source's answer to a write. It is etcd's own timeout.
	writeTimeout = 7 * time.Second
	// drainTimeout is how long a runner that is stopping still waits for the source's answers to
	// writes. Without this wait, a transfer of the leadership would fail the writes in flight.
	drainTimeout = time.Second
	// forwardMemory is the memory that a request is charged at the leader, besides two copies of
	// its bytes.
	forwardMemory = 16 << 10
)

var (
	// forwardService asks the leader to send a request to the source. The request takes effect at
	// most once. The calling node has checked the client's rights.
	forwardService = newLeaderService[forwardRequest, forwardReply]("link.forward")
	// largeRequestService lets the leader fetch a large request from the client's node, by its
	// forwardRequest.Ticket.
	largeRequestService = peerrpc.NewService("link.request", peerrpc.Record[uint64](new(record.Codec)), peerrpc.Bytes)
)

// forwardRequest carries an etcd request of Size bytes to the leader. A small request is in
// Message, and Node is then 0. A large request stays at the node Node, from which the leader
// fetches it by the number Ticket.
type forwardRequest struct {
	Op      mvccwire.Op
	Size    int64
	Message []byte
	Node    flotilla.NodeID
	Ticket  uint64
}

// forwardReply reports one of three outcomes, each with its own fields. If the outcome is unknown,
// the call returns an error instead.
type forwardReply struct {
	// The source has carried out the request. Response is its answer without the header, and
	// Revision is the revision from that header.
	Revision int64
	Response []byte
	// The source has rejected the request with this gRPC status.
	Code uint32
	Text string
	// The request has had no effect, and may be sent again.
	Blocked blockedError
}

// serveForwarding registers this node's handlers of the services that forwarding uses.
func (m *Manager) serveForwarding() {
	forwardService.serve(m, (*runner).serveForward)
	barrierService.serve(m, (*runner).serveBarrier)
	largeRequestService.Serve(m.host, func(_ context.Context, _ flotilla.NodeID, ticket uint64) ([]byte, error) {
		if message, found := m.largeRequests.Load(ticket); found {
			return message.([]byte), nil
		}
		return nil, &flotilla.Error{Code: flotilla.CodeNotApplied, Detail: "the request was given up"}
	})
}

// serveForward sends one client request to the source. After a write, it waits briefly for the
// write's revision to reach the copy.
func (r *runner) serveForward(ctx context.Context, q forwardRequest) (_ forwardReply, err error) {
	op, known := forwardedOps[q.Op]
	if !known {
		return forwardReply{}, &flotilla.Error{Code: flotilla.CodeBadRequest, Detail: "this operation is not forwarded"}
	}

	memory := r.tenant.Memory.Reservation()
	defer memory.Close()
	if err := memory.TryTake(forwardMemory + 2*q.Size); err != nil {
		return forwardReply{}, &flotilla.Error{Code: flotilla.CodeOverloaded, Detail: err.Error()}
	}
	// The request was too large to travel in the call, so fetch it from the client's node.
	if q.Node != 0 {
		q.Message, err = largeRequestService.Call(ctx, r.m.host, q.Node, q.Ticket)
		if err != nil {
			// Nothing was sent to the source, so report that the request had no effect.
			return forwardReply{}, asNotApplied(err)
		}
	}

	switch blocked := r.whyNotForward(); {
	case blocked != "":
		return forwardReply{Blocked: blocked}, nil
	case op.repeatable:
		// Keep-alives and queries about leases are safe to repeat. They make no revision, so they
		// need no live session.
		return r.forwardLeaseRequest(ctx, q)
	}
	if blocked := r.awaitStream(ctx); blocked != "" {
		return forwardReply{Blocked: blocked}, nil
	}

	reply, err := r.sendWrite(ctx, q)
	if q.Op == mvccwire.OpLeaseGrant && len(reply.Response) > 0 {
		r.copyGrant(ctx, reply.Response)
	}

	memory.Count(int64(len(reply.Response)))
	if op.changesKeys && reply.Revision > 0 {
		// Wait for the write to reach the copy. That only saves the calling node from polling, so
		// the reply is valid even if the wait times out. After a timeout the revision is stored in
		// r.overdue, and awaitStream blocks later writes until the copy has reached it.
		limited, cancel := context.WithTimeout(ctx, tryTimeout)
		defer cancel()
		if r.awaitRevision(limited, reply.Revision) != nil && ctx.Err() == nil {
			syncutil.StoreMax(&r.overdue, reply.Revision)
		}
	}
	return reply, err
}

// copyGrant adds a lease that the source has just granted to the copy. Otherwise the copy would get
// the lease only with the next periodic poll of the source's leases. If the source were lost before
// that poll, the copy would lack the lease, or have only a placeholder for it. A placeholder does
// not have the real TTL, and may expire between two keep-alives. If copyGrant fails, the poll
// copies the lease.
func (r *runner) copyGrant(ctx context.Context, response []byte) {
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	granted := linkwire.Lease{
		ID:  numberIn(response, etcdfield.LeaseGrantResponseID),
		TTL: numberIn(response, etcdfield.LeaseGrantResponseTTL),
	}
	_ = r.replayCommands(ctx, linkwire.Leases([]linkwire.Lease{granted}, nil)...)
}

// whyNotForward returns why this leader must not forward client requests now, or "" if it may. It
// must not if the state of the keyspace's link forbids it, as during a switch of the writes to the
// copy. Nor may it if the source is known to have been restored or replaced.
func (r *runner) whyNotForward() blockedError {
	switch {
	case Refusal(r.link()) != nil:
		return errBlockedBySwitch // the calling node then reads the link's state again
	case r.checkSourceUnchanged() != nil:
		return errBlockedByRestore
	}
	return ""
}

// awaitStream checks that the source's revisions are reaching the copy. It returns "" if they are,
// and otherwise the reason to block a write. A write that was sent regardless would take effect at
// the source, but could not be acknowledged.
//
// There are two conditions. The session must be live, and awaitStream waits briefly for that. And
// the copy must have reached r.overdue, the highest revision for which an earlier write has waited
// in vain.
func (r *runner) awaitStream(ctx context.Context) blockedError {
	ctx, cancel := context.WithTimeout(ctx, maxRetryDelay)
	defer cancel()
	if _, err := r.awaitSession(ctx); err != nil {
		return r.blockedBy(err)
	}
	if r.revision() < r.overdue.Load() {
		return errBlockedByLag
	}
	return ""
}

// sendWrite sends a write to the source, and records its outcome in the writerLog. It waits for the
// answer even if the client has left, because an unrecorded write would be mistaken for that of a
// direct writer.
func (r *runner) sendWrite(ctx context.Context, q forwardRequest) (forwardReply, error) {
	// Tell the writerLog that a write is in flight, until its outcome has been recorded below.
	recorded := r.writers.trackRequest()
	defer recorded()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	// If the runner ends, wait only drainTimeout longer.
	stop := context.AfterFunc(r.ctx, func() {
		_ = syncutil.Sleep(ctx, drainTimeout)
		cancel()
	})
	defer stop()

	before := r.revision()
	result := r.source.Forward(ctx, forwardedOps[q.Op].method, q.Message)
	hasNewRevision := result.Outcome == source.Done && madeRevision(q.Op, result.Response)
	// The source may give the write a revision that the copy already had, such as 90 while the copy
	// was at 100. It has then just been restored to an earlier state, so the outcome counts as
	// unknown, as it does without an answer.
	wentBack := hasNewRevision && result.Revision <= before
	switch {
	case result.Outcome == source.Unknown, wentBack:
		r.writers.recordUnknown(time.Now())
		return forwardReply{}, &flotilla.Error{
			Code:   flotilla.CodeUnknownOutcome,
			Group:  r.id,
			Detail: "the source has not answered",
		}
	case result.Outcome != source.Done:
		// The request has had no effect, so there is nothing to record.
	case q.Op == mvccwire.OpLeaseGrant:
		r.writers.recordRenewal(
			numberIn(result.Response, etcdfield.LeaseGrantResponseID),
			numberIn(result.Response, etcdfield.LeaseGrantResponseTTL),
			time.Now(),
		)
	case q.Op == mvccwire.OpLeaseRevoke:
		// A revocation is recorded as a renewal with the TTL 0.
		r.writers.recordRenewal(numberIn(q.Message, etcdfield.LeaseRevokeRequestID), 0, time.Now())
	case hasNewRevision:
		r.writers.recordForwarded(result.Revision)
	}
	return r.replyOf(result), nil
}

// forwardLeaseRequest forwards a keep-alive, or a request for a lease's TTL or for all leases.
func (r *runner) forwardLeaseRequest(ctx context.Context, q forwardRequest) (forwardReply, error) {
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	var response proto.Message
	switch q.Op {
	case mvccwire.OpLeaseRenew:
		id := numberIn(q.Message, etcdfield.LeaseKeepAliveRequestID)
		ttls, err := r.renewOwn(ctx, id)
		if err != nil {
			return forwardReply{Blocked: r.blockedBy(err)}, nil
		}
		response = &pb.LeaseKeepAliveResponse{ID: id, TTL: ttls[0]}
	case mvccwire.OpLeases:
		ids, _, err := r.source.OnBehalfOfClients().Leases(ctx)
		if err != nil {
			return forwardReply{Blocked: r.blockedBy(err)}, nil
		}
		list := new(pb.LeaseLeasesResponse)
		for _, id := range ids {
			list.Leases = append(list.Leases, &pb.LeaseStatus{ID: id})
		}
		response = list
	default:
		return r.replyOf(r.source.OnBehalfOfClients().Forward(ctx, forwardedOps[q.Op].method, q.Message)), nil
	}
	encoded, err := proto.Marshal(response)
	return forwardReply{Response: encoded}, err
}

// replyOf converts the result of a call to the source into a reply. It reports an unknown outcome
// as blocked, so callers may pass one only for a request that is safe to repeat.
func (r *runner) replyOf(result source.Result) forwardReply {
	switch result.Outcome {
	case source.Done:
		return forwardReply{Revision: result.Revision, Response: withoutHeader(result.Response)}
	case source.Rejected:
		s := status.Convert(result.Err)
		return forwardReply{Code: uint32(s.Code()), Text: s.Message()}
	case source.Fenced:
		return forwardReply{Blocked: errBlockedByFence}
	}
	return forwardReply{Blocked: r.blockedBy(result.Err)}
}

// blockedBy translates an error of the source or of the session into the reason that a client is
// given.
func (r *runner) blockedBy(err error) blockedError {
	latest := r.verified.Load() // the latest session, or nil if there has been none
	kind := problemFromError(err).Kind
	if source.KindOf(err) == source.Corrupt {
		// The source refuses writes, because etcd's alarm CORRUPT is raised there (the fence).
		return errBlockedByFence
	}
	switch kind {
	case Restored, Replaced:
		return errBlockedByRestore
	case Unreachable, Credentials, Suspended:
		return errBlockedBySource
	case QuotaFull:
		return errBlockedByLag
	}
	// The error does not name a cause, so judge by whether the session still runs.
	if latest == nil || latest.ctx.Err() != nil {
		return errBlockedBySource
	}
	return errBlockedByLag
}
