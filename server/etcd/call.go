package etcd

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/server/internal/activity"
)

// A call is unassigned if it does not count against the limits of any keyspace, as is the case for
// a login. Anybody who can connect can make such calls, so they have limits of their own.
// maxUnassignedCalls bounds how many a connection without rights may have in progress.
// maxUnassignedBytes bounds the size of the request, and unassignedTimeout the time that the client
// may take to send it.
const (
	maxUnassignedCalls = 64
	maxUnassignedBytes = 64 << 10
	unassignedTimeout  = 10 * time.Second
)

// panicLabelRequest is what the report of a panic calls the work of serving a call.
const panicLabelRequest = "a request"

// transport carries the messages of one call. A blocked recv or send ends once call.serve has
// returned.
type transport interface {
	// recv reads a message of at most limit bytes, after admit has accepted its size.
	recv(limit int, admit admitFunc) ([]byte, error)
	// send sends a message. If released is not nil, it is called once the message has been written
	// or dropped, and may be called more than once.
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
//
// Each keyspace has a budget of memory (keyspace.tenant.Memory). A call reserves from it before it
// allocates: for itself, for the client's messages, and for its responses. A response is "unread"
// while it waits to be written to a slow client, and those bytes have a limit too.
type call struct {
	// The transport sets these fields when the call arrives.

	// ctx ends when the client leaves. If the method is long-lived, it also ends when the keyspace
	// is deleted, the server closes, or a required leader is lost.
	ctx       context.Context
	server    *Server
	conn      *conn
	transport transport
	// window reserves the memory for what HTTP/2 may buffer of the client's messages. It is nil
	// over HTTP/1.
	window *window
	// hostHeader is the host and port that the client asked for, in the header Host or :authority.
	hostHeader string
	// pathKeyspace is the keyspace named in the gRPC path, before the method, or "". Another
	// cluster that follows a keyspace here selects it in this way, and the status page in its own
	// URLs. If it is set, it is used instead of the host name.
	pathKeyspace string
	// token is what the client has sent as its token, if anything.
	token string
	// needsLeader says that the client prefers an error to waiting at a node that knows no leader.
	needsLeader bool
	// undoSends is the method's function of that name if the call is that of an undo, and else nil.
	undoSends func(request []byte) bool

	// These fields say for which keyspace the call is, and who makes it. serve sets them before the
	// handler runs, so no handler reaches a keyspace unchecked.

	keyspace *keyspace
	// caller is the client's identity, which is sent with every command and query so that the
	// keyspace can check its rights. It is nil for the keyspace's owner, who has all rights.
	caller *mvccwire.Caller
	// loginError is set if the caller has to log in, but its method may run without a login
	// (method.beforeLogin). The method then runs without a keyspace, and can return this error to
	// make the client log in.
	loginError error
	// refusalCause is the real reason why the caller is refused, for the node's log. An anonymous
	// caller is not told that reason, and gets another error.
	refusalCause error
	// requestedKeyspace is the name of the keyspace that the call is for, even if the caller is
	// refused.
	requestedKeyspace string
	// hostKeyspace is the name of the keyspace, if the client has selected it by the host name that
	// it dialled.
	hostKeyspace string
	// tokenDigest is the digest of the client's token. It is zero unless the client has sent a
	// signed token.
	tokenDigest tokenDigest
	// readOnly says that the client's certificate allows no writes.
	readOnly bool

	// These fields are set and used while the method is served.

	// abort ends a long-lived method with an error, even while its send or recv is blocked.
	abort context.CancelCauseFunc
	// needsSlot says that the call's writes are throttled: each waits until the keyspace may have
	// one more write in progress (proposeInSlot).
	needsSlot bool
	// proclaims says that the call is a Proclaim, whose write counts for the write rate like a put.
	proclaims bool
	// audited says that the handler has written the call to the audit log, so serve must not.
	audited bool
	// isDiagnostic says that the call reports on the node, so it accepts even the stale state of a
	// replica that is cut off.
	isDiagnostic bool
	// skipsLookups says that the call goes by the local catalog, and never asks group 0 for a name.
	skipsLookups bool
	// answeredBySource says that a query about leases was passed on to the keyspace's source, and
	// was answered there.
	answeredBySource bool
	// stopwatch records how long each phase of the call takes, and keysRead counts the keys that it
	// has read. Both are for the diagnosis of slow keyspaces.
	stopwatch diagnose.Stopwatch
	keysRead  atomic.Int64
	// isUntimed says that the call is unary, and that arrival has yet to be called.
	isUntimed atomic.Bool

	// These fields record what the call holds of the memory budget and the limits. When the handler
	// returns, run releases all of it, except the memory of a response that is still being sent.

	// memory reserves the memory of the client's current message. responseMemory reserves that of
	// the latest result of a read or write.
	memory         *budget.Reservation
	responseMemory atomic.Pointer[budget.Reservation]
	// receivedBytes is the size of the request that recvRequest has counted.
	receivedBytes int
	// untrackedBytes is the size of the messages that were sent without a reservation. Once they
	// add up to maxUntrackedBytes, send reserves memory for them together.
	untrackedBytes int
	// isScan says that the call has read many keys. Unread responses to such calls have a separate
	// limit (usage.unreadLists).
	isScan atomic.Bool
	// refusedBy is the limit that has refused the call with "too many requests", for the statistics
	// (see tooMany).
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

// arrival returns the time from which the keyspace's statistics measure a read or a write that
// begins now. For the first of a unary call that is when the call has arrived, because its client
// has also waited for the admission. Any other, such as one of a stream, counts from now.
func (c *call) arrival() time.Time {
	if c.isUntimed.Swap(false) {
		return c.stopwatch.Began()
	}
	return time.Now()
}

// releaseResponse releases the memory of the latest response. It does nothing if that response was
// sent, because the reservation then goes with it.
func (c *call) releaseResponse() { c.responseMemory.Swap(nil).Close() }

// recv returns the client's next message, or io.EOF if it sends no more. The message's memory stays
// reserved until recv is called again.
func (c *call) recv() ([]byte, error) {
	c.memory.Shrink(0)
	// Each message counts as a use of the token. Otherwise the token of a client that only renews a
	// lease on this stream would expire.
	if c.tokenDigest != (tokenDigest{}) {
		c.keyspace.tokens.use(c.tokenDigest, time.Now())
	}
	return c.transport.recv(c.maxMessageBytes(), func(_ int, memory int64) error { return c.awaitMemory(memory) })
}

// recvRequest returns the only message of a client. The message's memory stays reserved until the
// method returns.
func (c *call) recvRequest() ([]byte, error) {
	admit := c.admitRequest
	// The call has no keyspace, so it may share its limits with the calls of other tenants. Bound
	// the size of its message, and disconnect a client that is slow to send it.
	if c.keyspace.group == nil {
		admit = c.admitUnassigned
		timeout := time.AfterFunc(unassignedTimeout, c.conn.disconnect)
		defer timeout.Stop()
	}
	request, err := c.transport.recv(c.maxMessageBytes(), admit)
	if errors.Is(err, io.EOF) {
		return nil, malformed(io.ErrUnexpectedEOF)
	}
	if err == nil {
		err = c.checkUndoRequest(request)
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
	// a gRPC status, log it, and adapt it to the client. That last step needs the value of
	// c.needsLeader that the client has sent, so it is saved here. The field may be cleared below.
	defer func(needsLeader bool) { err = m.forClient(err, needsLeader) }(c.needsLeader)
	defer func() {
		c.auditEnd(m, err)
		c.logRefusal(err)
	}()
	defer func() { err = statusOf(err) }()
	defer c.server.guard.Recover(guard.NoGroup, panicLabelRequest, &err)

	c.stopwatch.Start()
	c.isUntimed.Store(m.unary != nil)
	// Count the calls that a disconnect would break, so that the server can wait for an idle moment
	// if it has to close the connection. Watches and keep-alives are not counted, because clients
	// resume them on a new connection.
	if !m.resumes() {
		c.conn.callsBegun.Add(1)
		defer c.conn.callsEnded.Add(1)
	}

	c.readOnly = c.conn.rights.ReadOnly
	// A read-only certificate allows no writes, except the few that a standby cluster needs.
	if c.readOnly && m.writes && !(c.conn.isStandby() && standbyMayCall(m)) {
		return rpctypes.ErrGRPCPermissionDenied
	}
	if err := c.awaitMinLevel(m); err != nil {
		return err
	}
	m, err = c.chooseKeyspaceAndMethod(m)
	if err != nil {
		return err
	}

	// Count the call for its keyspace, or else as an unassigned call.
	if c.keyspace != nil {
		counted := c.count(m)
		defer func() { counted.end(err) }()
	} else {
		c.keyspace = c.server.placeholderKeyspace(c.conn.rights)
		c.needsLeader = false
		// The connection has no certificate that grants rights, so anybody may be calling. Apply
		// the limit on unassigned calls.
		if c.conn.rights == (pki.Rights{}) {
			limit, refusal := c.unassignedLimit(m)
			if !c.server.unassigned.takeFor(c.conn, limit) {
				return refusal
			}
			defer c.server.unassigned.releaseFor(c.conn)
		}
	}

	return c.serveWithinLimits(m)
}

// chooseKeyspaceAndMethod sets the keyspace and the caller of a call of m. It returns the method to
// run, which is m itself unless the node answers in place of a keyspace. It also returns m together
// with an error. c.keyspace stays nil if the method runs without a keyspace.
func (c *call) chooseKeyspaceAndMethod(m *method) (_ *method, err error) {
	if m.nodeLevel {
		// The method needs no keyspace, or finds its own.
		return m, nil
	}
	c.keyspace, err = c.choose()
	if err == nil {
		return m, nil
	}
	if m.beforeLogin && asksForLogin(err) {
		// The caller has yet to log in, and the method may run without a keyspace before that.
		c.loginError = err
		return m, nil
	}
	if m.nodeHandler != nil && c.asksAboutNode(err) {
		// The caller reaches no keyspace, but the method has a second handler, which describes the
		// node instead.
		return &method{name: m.name, unary: m.nodeHandler, kind: m.kind}, nil
	}
	return m, statusOf(err)
}

// unassignedLimit returns how many unassigned calls the connection may have for this call of m to
// be admitted, and the error that refuses the call beyond that.
func (c *call) unassignedLimit(m *method) (limit int32, refusal error) {
	// A watch that runs without a login does nothing but tell its client to log in. Such watches
	// may use only half of the limit, so that there is room for the login itself.
	if c.loginError != nil && m.isLongLived() {
		return maxUnassignedCalls / 2, errWatchNeedsLogin
	}
	return maxUnassignedCalls, rpctypes.ErrGRPCRequestTooManyRequests
}

// serveWithinLimits counts the call as a stream or as a request, and runs its handler. Errors are
// gRPC statuses.
func (c *call) serveWithinLimits(m *method) error {
	// Reserve the memory that gRPC may buffer of the client's messages.
	if err := c.window.open(c.keyspace.tenant.Memory); err != nil {
		return statusOf(err)
	}
	c.needsSlot = m.needsSlot
	if m.isLongLived() {
		err := c.serveLongLived(m)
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
		c.requestBytes().add(-c.receivedBytes)
		c.memory.Close()
		c.releaseResponse()
	}()

	purpose, memory := m.fixedCost()
	overhead := c.keyspace.tenant.Memory.ReservationFor(purpose)
	defer overhead.Close()
	// overhead reserves the memory that the call itself takes, besides its messages. Refuse the
	// call if that is not free. Waiting would not help, because a waiting call uses that memory
	// too.
	if err := overhead.TryTake(memory); err != nil {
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
// so that serveLongLived can return while m is blocked in recv or send. gRPC unblocks those only
// when its handler has returned.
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
		// leaderContext has registered this call as one that watches the leader. Undo that at
		// the end.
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
	// A stream ends as soon as Close begins, so that its client turns to another node.
	var closing <-chan struct{}
	if m.stream != nil {
		closing = c.server.closing
	}
	select {
	case err := <-done:
		if ctx.Err() == nil {
			return err
		}
	case <-closing:
		if m.kind == watchKind && c.loginError == nil {
			c.awaitWatchEnd(done)
		}
		cancel(rpctypes.ErrGRPCStopped)
	case <-ctx.Done():
	}

	// The call was ended from outside. The only long-lived unary methods are Lock and Campaign,
	// which may have written their key by now. lockError replaces an error that would promise the
	// client that nothing was written.
	if m.unary != nil {
		return lockError(context.Cause(ctx))
	}
	return context.Cause(ctx)
}
