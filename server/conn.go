package server

import (
	"context"
	"crypto/x509"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quic-go/quic-go"
	"golang.org/x/sync/semaphore"

	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// clientConn is one connection of the native protocol, which package client speaks over QUIC.
//
// ServeClientConn checks the client's certificate, and admits the connection. The client then opens
// one stream and sends a hello with its protocol versions, and the server answers with a welcome.
// After that, three kinds of goroutines share the work:
//
//   - The goroutine of ServeClientConn reads the requests, checks each (dispatch), and hands it as
//     a task to the server's pool of workers.
//   - A worker carries the task out, and queues the reply in out.
//   - A second goroutine of the connection writes the queued replies to the stream.
//
// A refused request gets an error reply, and the connection goes on. A client that breaks the
// protocol, or does not read its replies, is disconnected with a closeReason. Only one that gets a
// file may pause (replyStream).
type clientConn struct {
	server *Server
	qc     *quic.Conn
	out    *protocol.Writer
	// ctx ends with the connection or the server.
	ctx context.Context
	// requestBudget limits the total payload of the requests in progress, and inFlight counts those
	// requests.
	requestBudget *semaphore.Weighted
	inFlight      atomic.Int64
	// transferring is set while this connection runs an export, an import or another operation
	// without a timeout (longRunning). Only one of them may run at a time.
	transferring atomic.Bool
	// getsFiles is set once such an operation has begun. It stays set, because the end of a file is
	// still unread when its operation ends.
	getsFiles atomic.Bool
	// upload is the import that waits for chunks, or nil.
	upload atomic.Pointer[upload]
	// lastUsed is the time of the last reply, or of the admission before any reply, in nanoseconds
	// since the server's start. It shows which connection has been idle longest.
	lastUsed atomic.Int64
	// leaf is the client's certificate. serial is its serial number, and rights are the rights that
	// it grants.
	leaf   *x509.Certificate
	serial string
	rights pki.Rights
	// recordedAt is when leaf was last recorded as in use. Only the reader of requests uses it.
	recordedAt time.Time
	// rejectOnce makes sure that a refusal of the connection is counted and logged once.
	rejectOnce sync.Once
}

// closeReason is the reason for closing a connection, as sent to the client.
type closeReason struct {
	code protocol.CloseCode
	text string
}

func (c *closeReason) Error() string { return c.text }

// errOldClient refuses a client that speaks only versions below protocol.VersionMin. Such a client
// shows the text of CloseForbidden, and gives up at once. After any other code it would go on until
// its timeout, take the cluster for lost, and advise a restore.
var errOldClient = &closeReason{
	code: protocol.CloseForbidden,
	text: "this command or client is too old for the node: upgrade it to flotilla " + protocol.OldestRelease +
		" or later (another certificate does not help)",
}

// ServeClientConn serves one connection of protocol.ALPN until it ends, and then closes qc. It
// enforces the rights in the client's certificate. So a host that uses it may set
// RestrictedClients, which admits certificates with limited rights.
func (s *Server) ServeClientConn(qc *quic.Conn) {
	ctx, cancel := context.WithCancelCause(s.ctx)
	defer cancel(nil)
	stop := context.AfterFunc(qc.Context(), func() { cancel(context.Cause(qc.Context())) })
	defer stop()

	c := &clientConn{
		server: s, qc: qc, ctx: ctx, requestBudget: semaphore.NewWeighted(s.limits.requestBytes),
		out: protocol.NewWriter(s.limits.hardReplyBytes, s.limits.writeTimeout),
	}
	state := qc.ConnectionState().TLS
	c.rights, c.leaf = rightsOf(&state), leafOf(&state)
	if refusal := permitConn(c.rights); refusal != nil {
		c.reject(refusal.text)
		return
	}
	// Refuse a revoked certificate before calling enter. enter admits the connection, and may
	// displace another client's idle connection to make room for it.
	if c.rejectIfRevoked() {
		return
	}
	if c.leaf != nil {
		c.serial = c.leaf.SerialNumber.Text(16)
		end := certauth.Expiry(state.PeerCertificates)
		// Disconnect the client at the moment when its certificate expires.
		expiryTimer := time.AfterFunc(time.Until(end), func() {
			c.reject(certauth.ExpiredError(end).Error())
		})
		defer expiryTimer.Stop()
	}

	displaced, refusal := s.enter(c)
	if refusal != nil {
		c.close(refusal)
		return
	}
	defer s.leave(c)
	if displaced != nil {
		displaced.close(&closeReason{
			code: protocol.CloseOverload,
			text: "idle, and the node needed room for another client",
		})
	}
	// Check again. When a revocation arrives, disconnectRevoked closes the connections that it
	// affects, but it sees only those that enter has admitted. So it has missed this connection if
	// the revocation arrived between the first check and enter.
	if c.rejectIfRevoked() {
		return
	}

	var helpers sync.WaitGroup
	err := c.serve(&helpers)
	why := &closeReason{code: protocol.CloseDone}
	if s.ctx.Err() != nil {
		why = &closeReason{code: protocol.CloseShutdown, text: "node is stopping"}
	} else {
		// If serve returned a *closeReason, it replaces the default.
		errors.As(err, &why)
	}
	c.close(why)
	c.out.Close()
	helpers.Wait()
}

// close closes the connection, and tells the client why. Only the first call has an effect.
func (c *clientConn) close(why *closeReason) {
	// CloseWithError closes the connection even if it returns an error.
	_ = c.qc.CloseWithError(quic.ApplicationErrorCode(why.code), why.text)
}

// serve runs the connection to its end. It returns a *closeReason, or the error that ended the
// connection. The goroutines that it adds to helpers end when the connection and its Writer
// are closed.
func (c *clientConn) serve(helpers *sync.WaitGroup) error {
	stream, frames, err := c.exchangeHellos()
	if err != nil {
		return err
	}

	helpers.Go(func() {
		if err := c.out.Run(newReplyStream(c, stream)); err != nil {
			why := errNotRead
			errors.As(err, &why)
			c.close(why)
		}
	})
	// A client uses one stream. Disconnect it if it opens another, of either kind.
	helpers.Go(func() {
		if _, err := c.qc.AcceptStream(c.ctx); err == nil {
			c.close(&closeReason{code: protocol.CloseBadFrame, text: "one stream a connection"})
		}
	})
	helpers.Go(func() { // Nobody reads such a stream, so its buffered data would hold memory.
		if _, err := c.qc.AcceptUniStream(c.ctx); err == nil {
			c.close(&closeReason{code: protocol.CloseBadFrame, text: "one stream a connection"})
		}
	})
	return c.read(frames)
}

// exchangeHellos accepts the client's stream and exchanges hellos.
func (c *clientConn) exchangeHellos() (*quic.Stream, *protocol.FrameReader, error) {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.limits.helloTimeout)
	defer cancel()
	late := &closeReason{code: protocol.CloseTimeout, text: "no hello in time"}
	stream, err := c.qc.AcceptStream(ctx)
	if err != nil {
		return nil, nil, late
	}

	// This fails only if the stream is dead, and then the read below fails too.
	_ = stream.SetDeadline(time.Now().Add(c.server.limits.helloTimeout))
	frames := protocol.NewFrameReader(stream)
	body, err := frames.Next()
	if err != nil {
		if errors.Is(err, protocol.ErrFrame) {
			return nil, nil, badFrame(err)
		}
		return nil, nil, late
	}

	hello, err := protocol.DecodeHello(body)
	if err != nil {
		return nil, nil, badFrame(err)
	}

	if hello.Max < protocol.VersionMin {
		return nil, nil, errOldClient
	}

	welcome := c.server.identity()
	// Choose returns 0 if the client is too new. The client gets the welcome even then.
	welcome.Version = hello.Choose()
	frame := protocol.AppendFrame(nil, func(dst []byte) []byte {
		return protocol.AppendWelcome(dst, welcome)
	})
	if _, err := stream.Write(frame); err != nil {
		return nil, nil, err
	}
	if welcome.Version == 0 {
		return nil, nil, &closeReason{code: protocol.CloseVersion, text: "no version in common"}
	}
	return stream, frames, stream.SetDeadline(time.Time{})
}

func badFrame(err error) error { return &closeReason{code: protocol.CloseBadFrame, text: err.Error()} }

// read reads requests until the connection ends or the client breaks the protocol.
func (c *clientConn) read(frames *protocol.FrameReader) error {
	var q protocol.Request
	for {
		body, err := frames.Next()
		switch {
		case errors.Is(err, protocol.ErrFrame):
			return badFrame(err)
		case err != nil:
			return err
		}
		if err := protocol.DecodeRequest(body, &q); err != nil {
			return badFrame(err)
		}
		// A piece is a chunk of a file that the client uploads. receiveChunk copies it, so the
		// frame's buffer can be reused.
		if q.Kind == protocol.KindPiece {
			c.receiveChunk(&q)
			frames.Reuse(body)
		} else if err := c.dispatch(&q); err != nil {
			return err
		}
	}
}

// dispatch hands one request to the pool, or refuses it with an error reply. It returns an error
// only if the connection must end.
func (c *clientConn) dispatch(q *protocol.Request) error {
	s := c.server
	c.recordCertificate()
	// If this node is too old to know a command, say so before checking the rights. Otherwise the
	// client would be told that it lacks a right, although a newer node might let it run the
	// command.
	if unknownCommand(q) {
		return c.reply(new(tooOldReply(q.ID)))
	}
	if refusal := permitRequest(c.rights, q); refusal != nil {
		c.auditRefusal(auditedAs(q.Kind, q.Op()).Name, refusal)
		return c.refuse(q.ID, refusal)
	}

	// A node that has been cut off from the cluster for too long may have missed the revocation of
	// a certificate, so it serves no data. needsContact exempts the requests that an operator needs
	// to diagnose or rescue such a node.
	if refusal := s.requireContact(); refusal != nil && c.needsContact(q) {
		return c.refuse(q.ID, refusal)
	}
	if refusal := s.checkAdmits(q); refusal != nil {
		return c.refuse(q.ID, refusal)
	}

	t, refusal := c.prepare(q)
	if refusal != nil {
		return c.refuse(q.ID, refusal)
	}
	if int(c.inFlight.Load()) >= s.limits.inFlight {
		return c.refuse(q.ID, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: "too many requests in flight on this connection",
		})
	}

	// Wait until the connection's budget has room for the payload. The cost is capped at the whole
	// budget, or an oversized request would wait forever.
	t.cost = min(int64(len(t.payload)), s.limits.requestBytes)
	if err := c.requestBudget.Acquire(c.ctx, t.cost); err != nil {
		return err
	}

	c.inFlight.Add(1)
	if !s.pool.run(t) {
		c.inFlight.Add(-1)
		c.requestBudget.Release(t.cost)
		return c.refuse(q.ID, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: "too many requests in flight on this node",
		})
	}
	return nil
}

// refuse answers request id with an error. It fails when the client does not read its replies.
func (c *clientConn) refuse(id uint64, e *wire.Error) error {
	c.server.metrics.countRequest(e)
	return c.reply(&protocol.Reply{Kind: protocol.ReplyError, ID: id, Err: e})
}

// reply queues a reply. If the client does not read its replies, reply closes the connection and
// returns a *closeReason.
func (c *clientConn) reply(p *protocol.Reply) error {
	c.touch()
	if errors.Is(c.out.Reply(p), protocol.ErrBacklog) {
		c.close(errNotRead)
		return errNotRead
	}
	return nil // Ignore ErrWriterClosed: the connection is ending, and read notices that.
}
