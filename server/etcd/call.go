package etcd

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/replica/guard"
	"flotilla/internal/status/diagnose"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/quictransport/pki"
	"flotilla/server/internal/activity"
)

// A call is unassigned if it counts for no keyspace, as a login does. Anybody who can connect can
// make such calls. These constants bound how many of them a connection without rights may have, and
// the size and the delay of their message.
const (
	maxUnassignedCalls = 64
	maxUnassignedBytes = 64 << 10
	unassignedTimeout  = 10 * time.Second
)

// panicLabelRequest names the work for a call in the report of a panic.
const panicLabelRequest = "a request"

// transport carries the messages of one call. A blocked recv or send ends once call.serve has
// returned.
type transport interface {
	// recv reads a message, after admit has accepted its size.
	recv(admit admitFunc) ([]byte, error)
	// send sends a message. Unless released is nil, send calls it when the message is written or
	// lost, perhaps more than once.
	send(message encoded, released func()) error
}

// call is one request or stream of a client, over gRPC or JSON. The transport creates it, and serve
// takes it through these steps:
//
//  1. It chooses the keyspace, and finds out who the caller is. A call without a keyspace is
//     unassigned, and gets a placeholder keyspace whose group is nil.
//  2. It counts the call against the limits of its connection and its keyspace: on requests in
//     progress, on streams, and on memory.
//  3. It runs the handler of the method.
//
// A method is unary if it has one request and one response, and a stream otherwise. It is
// long-lived if it is a stream or may wait indefinitely, as Lock does.
type call struct {
	// The transport sets these fields when the call arrives.

	// ctx ends when the client leaves. If the method is long-lived, it also ends when the keyspace
	// is deleted, the server closes, or a required leader is lost.
	ctx       context.Context
	server    *Server
	conn      *conn
	transport transport
	window    *window
	// hostHeader is the host and port that the client asked for, in the header Host or :authority.
	hostHeader string
	// pathKeyspace is the keyspace named in the gRPC path, before the method, or "". Another
	// cluster that follows a keyspace here selects it in this way. It counts in place of the
	// host name.
	pathKeyspace string
	// token is what the client has sent as its token, if anything.
	token string
	// needsLeader says that the client prefers an error to waiting at a node that knows no leader.
	needsLeader bool

	// These fields say for which keyspace the call is, and who makes it. serve sets them before the
	// handler runs, so no handler reaches a keyspace unchecked.

	keyspace *keyspace
	// caller goes to the keyspace with every command and query. It is nil for the keyspace's owner.
	caller *mvccwire.Caller
	// loginError is set if the caller has to log in, but its method may run before that
	// (method.beforeLogin). The method then runs without a keyspace, and can return this error to
	// make the client log in.
	loginError error
	// refusalCause is why the caller is not let in. It is for the log, since an anonymous caller
	// gets another error.
	refusalCause error
	// requestedKeyspace is the name of the keyspace that the call is for, even if the caller is
	// refused.
	requestedKeyspace string
	// hostKeyspace is the name of the keyspace if the dialled host has selected it.
	hostKeyspace string
	// tokenDigest is the digest of the client's token, if that is signed.
	tokenDigest tokenDigest
	// readOnly says that the client's certificate allows no writes.
	readOnly bool

	// How the method is served.

	// abort ends a long-lived method with an error, even while its send or recv is blocked.
	abort context.CancelCauseFunc
	// needsSlot says that the call's writes are throttled: each waits until the keyspace may have
	// one more write in progress (proposeInSlot).
	needsSlot bool
	// audited says that a unary handler has put the call into the audit log.
	audited bool
	// isDiagnostic says that the call reports on the node, so it accepts even the stale state of a
	// replica that is cut off.
	isDiagnostic bool
	// answeredBySource says that the source which the keyspace follows has answered a query
	// about leases.
	answeredBySource bool
	// stopwatch says where the call's time goes, and keysRead how many keys it has read.
	stopwatch diagnose.Stopwatch
	keysRead  atomic.Int64

	// These fields say what the call counts in the memory budget and the limits. When the handler
	// returns, run releases all that was not passed on with a response.

	// memory reserves the memory of the client's current message. responseMemory reserves that of
	// the latest result of a read or write.
	memory         *budget.Reservation
	responseMemory atomic.Pointer[budget.Reservation]
	// received is the size of the request that recvRequest has counted.
	received int
	// untrackedBytes is the memory of the messages that send has not counted yet.
	untrackedBytes int
	// isScan says that the call has read many keys, so its response counts in usage.unreadLists.
	isScan atomic.Bool
	// refusedBy is the limit behind an error of tooMany.
	refusedBy atomic.Pointer[activity.Limit]
}

// withContext returns a copy of c with another context, for requests that the server makes on
// behalf of the same client. The caller must call its releaseResponse.
func (c *call) withContext(ctx context.Context) *call {
	return &call{
		ctx:         ctx,
		server:      c.server,
		conn:        c.conn,
		hostHeader:  c.hostHeader,
		needsLeader: c.needsLeader,
		keyspace:    c.keyspace,
		caller:      c.caller,
		readOnly:    c.readOnly,
		needsSlot:   c.needsSlot,
		memory:      c.memory,
	}
}

// releaseResponse gives back the memory of the latest response, unless that was sent.
func (c *call) releaseResponse() { c.responseMemory.Swap(nil).Close() }

// recv returns the client's next message, or io.EOF if it sends no more. The message's memory stays
// reserved until recv is called again.
func (c *call) recv() ([]byte, error) {
	c.memory.Shrink(0)
	// A client that only renews its lease still uses its token, which must not expire.
	if c.tokenDigest != (tokenDigest{}) {
		c.keyspace.tokens.use(c.tokenDigest, time.Now())
	}
	return c.transport.recv(func(_ int, memory int64) error { return c.awaitMemory(memory) })
}

// recvRequest returns the only message of a client. The message's memory stays reserved until the
// method returns.
func (c *call) recvRequest() ([]byte, error) {
	admit := c.admitRequest
	// The call has no keyspace, so it shares its limits with the calls of other tenants. Bound the
	// size of its message, and disconnect a client that is slow to send it.
	if c.keyspace.group == nil {
		admit = c.admitUnassigned
		timeout := time.AfterFunc(unassignedTimeout, c.conn.disconnect)
		defer timeout.Stop()
	}
	request, err := c.transport.recv(admit)
	if errors.Is(err, io.EOF) {
		return nil, malformed(io.ErrUnexpectedEOF)
	}
	return request, err
}

// admitUnassigned is the admitFunc of a call that counts for no keyspace.
func (c *call) admitUnassigned(size int, memory int64) error {
	if size > maxUnassignedBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return c.admitRequest(size, memory)
}

// serve runs m if the client's rights and limits allow it. Errors are gRPC statuses.
func (c *call) serve(m *method) (err error) {
	// The deferred calls run from the last to the first: recover from a panic, turn the error into
	// a gRPC status, log it, and adapt it to the client. The last step needs c.needsLeader as the
	// client has sent it, since it may be cleared below.
	defer func(needsLeader bool) { err = m.forClient(err, needsLeader) }(c.needsLeader)
	defer func() {
		c.auditEnd(m, err)
		c.logRefusal(err)
	}()
	defer func() { err = statusOf(err) }()
	defer c.server.guard.Recover(guard.NoGroup, panicLabelRequest, &err)

	c.stopwatch.Start()
	// Count the calls that a disconnect would break, so that the connection can be closed at an
	// idle moment. Clients resume watches and keep-alives on a new connection.
	if !m.resumes() {
		c.conn.callsBegun.Add(1)
		defer c.conn.callsEnded.Add(1)
	}

	c.readOnly = c.conn.rights.ReadOnly
	// A read-only certificate allows no writes, except the few that a standby cluster needs.
	if c.readOnly && m.writes && !(c.conn.isStandby() && standbyMayCall(m)) {
		return rpctypes.ErrGRPCPermissionDenied
	}
	// Choose the keyspace and the caller, unless the method needs no keyspace or finds its own
	// (nodeLevel).
	if !m.nodeLevel {
		c.keyspace, err = c.choose()
		switch {
		case err == nil, m.beforeLogin && asksForLogin(err):
			// Either the caller is let in, or it has yet to log in and the method may run without a
			// keyspace until then.
			c.loginError = err
		case m.ofNode != nil && c.asksAboutNode(err):
			// The caller reaches no keyspace, but the method can describe the node instead.
			m = &method{name: m.name, unary: m.ofNode, kind: m.kind}
		default:
			return statusOf(err)
		}
	}

	// Count the call for its keyspace, or else as an unassigned call.
	if c.keyspace != nil {
		counted := c.count(m)
		defer func() { counted.end(err) }()
	} else {
		c.keyspace = c.server.noKeyspace(c.conn.rights)
		c.needsLeader = false
		// The connection has no rights, so anybody may be calling.
		if c.conn.rights == (pki.Rights{}) {
			limit := int32(maxUnassignedCalls)
			refusal := rpctypes.ErrGRPCRequestTooManyRequests
			// A watch that runs without a login only tells its client to log in. Such watches get
			// half of the limit, so that the login itself still gets in.
			if c.loginError != nil && m.isLongLived() {
				limit, refusal = limit/2, errWatchNeedsLogin
			}
			if !c.server.unassigned.takeFor(c.conn, limit) {
				return refusal
			}
			defer c.server.unassigned.releaseFor(c.conn)
		}
	}

	// Run the handler within the limits. The window counts the memory that gRPC may buffer of the
	// client's messages.
	if err := c.window.open(c.keyspace.tenant.Memory); err != nil {
		return statusOf(err)
	}
	c.needsSlot = m.needsSlot
	if m.isLongLived() {
		err = c.serveLongLived(m)
		// The handler has panicked. Delay the error, because clients reopen their streams
		// immediately and may meet the same bug.
		if guard.Aborted(err) {
			_ = syncutil.Sleep(c.conn.ctx, c.server.cfg.ElectionTimeout/2)
		}
		return statusOf(err)
	}
	if !c.requests().take(1) {
		return c.tooMany(activity.Requests)
	}
	defer c.requests().add(-1)
	return statusOf(c.server.guard.Do(c.keyspace.id, panicLabelRequest, func() error {
		return c.run(m)
	}))
}

// run calls the handler of m, within the memory budget. For a unary method it also receives the
// request and sends the response.
func (c *call) run(m *method) error {
	c.memory = c.keyspace.tenant.Memory.Reservation()
	defer func() {
		c.requestBytes().add(-c.received)
		c.memory.Close()
		c.releaseResponse()
	}()

	purpose, memory := m.fixedCost()
	fixed := c.keyspace.tenant.Memory.ReservationFor(purpose)
	defer fixed.Close()
	// fixed is the memory that the call itself takes, besides its messages. Refuse the call if that
	// is not free. Waiting would not help, because a waiting call uses that memory too.
	if err := fixed.TryTake(memory); err != nil {
		return err
	}
	if m.stream != nil {
		return m.stream(c)
	}

	request, err := c.recvRequest()
	if err != nil {
		return err
	}
	// Do not build another response while the keyspace's clients have too many unread ones.
	if err := c.awaitReaders(c.unread()); err != nil {
		return err
	}

	response, err := m.unary(c, request)
	if err != nil {
		return err
	}
	if c.isScan.Load() {
		return c.sendResponse(response, c.unreadLists())
	}
	return c.sendResponse(response, c.unread())
}

// serveLongLived runs m until it returns or something ends the call. m runs in its own goroutine,
// because only the return of gRPC's handler unblocks recv and send.
func (c *call) serveLongLived(m *method) error {
	k := c.keyspace
	ctx, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	c.ctx, c.abort = ctx, cancel
	// The call ends with its keyspace. If the client requires a leader, it also ends when the
	// leader is lost.
	lifetime := k.ctx
	if c.needsLeader {
		if err := c.server.checkLeader(ctx, k); err != nil {
			return err
		}
		lifetime = c.server.leaderContext(k)
		// This ends the interest in the leader that leaderContext has registered.
		defer k.leaderCheck.leave()
	}
	stop := context.AfterFunc(lifetime, func() { cancel(context.Cause(lifetime)) })
	defer stop()
	if k.group != nil {
		// End the call if its client loses access to the keyspace. endIfDenied and endIfStranded
		// begin to watch immediately, and return the function that stops watching.
		defer c.endIfDenied(k, cancel)()
	}

	if m.waitsForCommits() {
		// End the call if this node has fallen behind the cluster, and so sees no more commits.
		defer c.endIfStranded(m, cancel)()
	}
	if !c.streams().take(1) {
		return c.tooMany(activity.Streams)
	}

	done := make(chan error, 1)
	c.server.running.Go(func() {
		defer c.streams().add(-1)
		done <- c.server.guard.Do(c.keyspace.id, panicLabelRequest, func() error {
			return c.run(m)
		})
	})
	select {
	case err := <-done:
		if ctx.Err() == nil {
			return err
		}
	case <-ctx.Done():
	}

	// The only long-lived unary methods are Lock and Campaign. They may have written their key
	// before they were ended, so lockError chooses the error.
	if m.unary != nil {
		return lockError(context.Cause(ctx))
	}
	return context.Cause(ctx)
}
