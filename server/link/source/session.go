package source

import (
	"context"
	"errors"
	"io"
	"strconv"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// LinkHeader is a gRPC metadata key that marks each request as coming from a link, by which a
// keyspace follows a source.
//
// It prevents chains. Suppose that keyspace B follows A and forwards its writes to A. If C could
// follow B and then take over from it, C would stop the writes at B only, while A went on taking
// writes. So B refuses reads that carry this header.
const LinkHeader = "flotilla-link"

// FollowerHeader is the gRPC metadata key with Config.Follower, in hexadecimal. By it a flotilla
// source tells the clusters apart that have copies of its keyspaces.
const FollowerHeader = "flotilla-follower"

// ForClients is the value of LinkHeader in a request whose answer the link passes on to its own
// clients. A fenced keyspace refuses it like a client's, while it answers the link's own reads.
const ForClients = "for-clients"

// session is one attempt of a call to the source. member.cluster holds what is known about the
// source as a whole. A session uses one connection to one member. If it fails, the client may make
// another attempt, with a new session at another member.
//
// run connects, logs in if necessary, and then calls the work of the attempt. That work sends
// single requests with call, or starts a stream with open. Every answer is checked to come from the
// expected cluster (checkCluster).
//
// The errors of a session's methods are of type *Error, whose Kind, such as Unreachable or
// Replaced, says what is wrong with the source.
type session struct {
	member *member
	conn   *connection
	// login holds the token to send with each request. If it is nil, none is sent.
	login   *login
	timeout time.Duration // the time limit of each request
	// mustNotRepeat rules out another attempt. It is set if a request may have had an effect, or is
	// too costly to repeat (Client.HashKV).
	mustNotRepeat bool
	forClients    bool // as in Client
}

// response is any of etcd's responses.
type response interface {
	proto.Message
	GetHeader() *pb.ResponseHeader
}

// run connects and calls work. If the token has expired, it logs in and calls work a second time,
// unless the first call may have had an effect.
func (s *session) run(ctx context.Context, work func(*session) error) (err error) {
	dialing, cancel := context.WithTimeout(ctx, s.timeout)
	s.conn, err = s.member.connect(dialing)
	cancel()
	if err != nil {
		return err
	}
	defer s.member.release(s.conn)

	for range 2 {
		err = s.handshake(ctx)
		if err == nil {
			err = work(s)
		}
		if s.mustNotRepeat || !s.needsNewLogin(err) {
			break
		}
	}
	return err
}

// handshake logs in, and finds out whether the server is etcd or flotilla. It skips each step that
// has been done on this connection already.
func (s *session) handshake(ctx context.Context) error {
	waiting, cancel := s.conn.flow.withLimit(ctx, s.timeout)
	defer cancel()
	if err := s.conn.handshakeMu.lock(waiting); err != nil {
		return s.wrapError(waiting, err)
	}
	defer s.conn.handshakeMu.unlock()
	if err := s.logIn(ctx); err != nil || s.conn.identified {
		return err
	}
	return s.identifyServer(ctx)
}

// markSuspect is called when the member has failed. If it is the member that calls try first
// (preferred), the next member takes that place. markSuspect also clears the time of the
// connection's last answer, so that the connection does not count as recently working.
func (s *session) markSuspect() {
	m := s.member
	m.cluster.preferred.CompareAndSwap(m.index, (m.index+1)%int32(len(m.cluster.members)))
	if s.conn != nil {
		s.conn.answeredAt.Store(nil)
	}
}

// withTimeout returns a copy of s with another timeout.
func (s *session) withTimeout(timeout time.Duration) *session {
	return &session{member: s.member, conn: s.conn, login: s.login, timeout: timeout, forClients: s.forClients}
}

// anonymous returns a copy of s that sends no token.
func (s *session) anonymous() *session {
	return &session{member: s.member, conn: s.conn, timeout: s.timeout}
}

// outgoing returns ctx with the gRPC metadata for a request, which replaces any metadata of the
// caller. The metadata has the token and LinkHeader, and asks a member without a leader to refuse
// the request immediately.
func (s *session) outgoing(ctx context.Context) context.Context {
	md := metadata.Pairs(rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader, LinkHeader, "true")
	if s.forClients {
		md.Set(LinkHeader, ForClients)
	}
	if historyHash := s.member.cluster.cfg.Follower; historyHash != 0 {
		md.Set(FollowerHeader, strconv.FormatUint(historyHash, 16))
	}
	if s.login != nil && s.login.token != "" {
		md.Set(rpctypes.TokenFieldNameGRPC, s.login.token)
	}
	return metadata.NewOutgoingContext(ctx, md)
}

// call sends a request that is safe to repeat.
func (s *session) call(ctx context.Context, method string, request proto.Message, into response) error {
	if err := s.invoke(s.outgoing(ctx), method, request, into); err != nil {
		return err
	}
	return s.checkCluster(into.GetHeader().GetClusterId())
}

// invoke sends a request that is safe to repeat, and waits for its answer within the session's time
// limit. If it finds that the connection has stalled, it retires the connection.
func (s *session) invoke(ctx context.Context, method string, request, into any) error {
	sentAt := s.conn.flow.recordRequest()
	ctx, cancel := s.conn.flow.withLimit(ctx, s.timeout)
	defer cancel()
	err := s.conn.grpc.Invoke(ctx, method, request, into)
	// An election at the source has interrupted the request. That is no fault of this member, so
	// try once more.
	if errors.Is(err, rpctypes.ErrGRPCLeaderChanged) {
		err = s.conn.grpc.Invoke(ctx, method, request, into)
	}

	switch canceled := errors.Is(context.Cause(ctx), context.Canceled); {
	case !ended(ctx):
		s.conn.flow.recordAnswer(sentAt)
	case !canceled && s.conn.flow.stalled():
		s.conn.retire()
	}
	if err != nil {
		return s.wrapError(ctx, err)
	}
	return nil
}

// checkCluster fails if id, the cluster id in an answer, is not the source's. Another cluster then
// runs at the source's address. The source's id is called pinned once it is known. An id of 0
// passes, because snapshots and the alarms of etcd 3.4 come without one. checkCluster also records
// that the connection has answered.
func (s *session) checkCluster(id uint64) error {
	pinned := &s.member.cluster.id
	// If no id is pinned yet, pin this one. Otherwise it must equal the pinned id.
	if id != 0 && !pinned.CompareAndSwap(0, id) && pinned.Load() != id {
		return s.member.errorf(Replaced, "its cluster id is %x instead of %x", id, pinned.Load())
	}
	s.conn.answeredAt.Store(new(time.Now()))
	return nil
}

// wrapError turns an error of gRPC into an *Error.
func (s *session) wrapError(ctx context.Context, err error) error {
	if errors.Is(err, io.EOF) {
		return s.member.errorf(Unreachable, "it has ended the stream")
	}
	cause := refusal{status.Convert(err)}
	switch kind, advice := classify(cause.status); {
	case ended(ctx) && (kind == Unreachable || errors.Is(err, ctx.Err())):
		// The context has ended, and the error is only the consequence of that.
		return s.member.errorf(Unreachable, "no answer in time: %w", context.DeadlineExceeded)
	case advice != "":
		return s.member.errorf(kind, "%w: %s", cause, advice)
	default:
		return s.member.errorf(kind, "%w", cause)
	}
}

// stream is a gRPC stream. It keeps its connection open, so it may outlive the attempt that has
// opened it.
type stream struct {
	session *session
	grpc    grpc.ClientStream
	ctx     context.Context
	cancel  context.CancelCauseFunc
	close   func()
}

// open starts a stream and sends requests on it. If it fails, no request has left this process.
func (s *session) open(
	ctx context.Context,
	method string,
	kind grpc.StreamDesc,
	requests ...any,
) (_ *stream, err error) {
	st := &stream{session: s}
	st.ctx, st.cancel = context.WithCancelCause(s.outgoing(ctx))
	s.member.retain(s.conn)
	st.close = sync.OnceFunc(func() {
		st.cancel(nil)
		s.member.release(s.conn)
	})
	// Bound the time for opening and sending, but not the life of the stream.
	defer st.cancelAfter(s.timeout)()

	st.grpc, err = s.conn.grpc.NewStream(st.ctx, &kind, method)
	if err != nil {
		defer st.close()
		return nil, s.wrapError(st.ctx, err)
	}

	st.grpc.Context() // this call turns off the transparent retries that WithDisableRetry leaves on
	for _, request := range requests {
		if st.grpc.SendMsg(request) != nil {
			break // the next receive returns the cause
		}
	}
	return st, nil
}

// cancelAfter cancels the stream at a time limit (see isPatient), unless the caller calls stop
// first.
func (st *stream) cancelAfter(timeout time.Duration) (stop func()) {
	if isPatient(st.ctx, timeout) {
		return st.session.conn.flow.whenOverdue(timeout, st.expire)
	}
	timer := time.AfterFunc(timeout, st.expire)
	return func() { timer.Stop() }
}

// expire ends the stream because the member has not answered in time.
func (st *stream) expire() { st.cancel(context.DeadlineExceeded) }

// receive reads the next message. At the regular end of the stream it returns io.EOF.
func (st *stream) receive(into response, timeout time.Duration) error {
	defer st.cancelAfter(timeout)()
	if err := st.grpc.RecvMsg(into); errors.Is(err, io.EOF) {
		return io.EOF
	} else if err != nil {
		return st.session.wrapError(st.ctx, err)
	}
	return st.session.checkCluster(into.GetHeader().GetClusterId())
}

// expect is like receive, but treats the end of the stream as a failure.
func (st *stream) expect(into response, timeout time.Duration) error {
	err := st.receive(into, timeout)
	if errors.Is(err, io.EOF) {
		return st.session.wrapError(st.ctx, err)
	}
	return err
}

// fail is called by the reader of a stream that has failed with err after its session's work has
// returned. It closes the stream, marks the member as suspect if it is at fault, and returns the
// error to report.
func (st *stream) fail(err error) error {
	defer st.close()
	// Check whether the caller has ended the stream. A timeout from cancelAfter cancels the context
	// too, but has DeadlineExceeded as its cause.
	if errors.Is(st.ctx.Err(), context.Canceled) && !errors.Is(context.Cause(st.ctx), context.DeadlineExceeded) {
		return context.Canceled
	}
	if isMemberFault(err) {
		st.session.markSuspect()
	}
	return err
}
