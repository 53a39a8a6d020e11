package etcd

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/certlife"
	"flotilla/internal/util/syncutil"
)

// This file moves a client to a new connection before its certificate ends.
//
// A node sees a client's certificate only in the TLS handshake, and closes the connection when that
// certificate expires. etcd's Go client reads its files again for each handshake, but keeps a
// connection for months. So although the files of a kube-apiserver were renewed in time, the node
// would warn of the old certificate, and then cut off the writes under way.
//
// A move has three steps. The client is sent away, which means that it begins its further calls on
// a new connection. After idleTime its watch streams end (resumption.go). Once the calls under way
// have ended too, the node closes the old connection. The client resumes its watches and
// keep-alives on the new one. Package certlife says when.

// idleTime is how long a connection that was sent away must have had no call before it is closed.
// By then its last response has been sent, and the client has heard that it is to leave.
const idleTime = time.Second

// scheduleMove arranges that the client moves before the time ends, at which the node stops
// accepting its certificate.
func (c *conn) scheduleMove(ends time.Time) {
	life := certlife.Of(c.leaf)
	life.Ends = ends
	if at, ok := life.Move(time.Now()); ok {
		timer := time.AfterFunc(time.Until(at), c.move)
		context.AfterFunc(c.ctx, func() { timer.Stop() })
	}
}

// move sends the client away, and closes the connection when that fails no call.
func (c *conn) move() {
	if c.isMoving.Swap(true) {
		return
	}
	c.begunBeforeMove.Store(c.callsBegun.Load())
	close(c.sentAway)
	// HTTP/1 can send a client away only in a response (filterRequests). To close such a
	// connection between two requests could fail the next one, so only a watch is ended
	// (serveUntilMove).
	if c.goAway == nil {
		return
	}

	c.goAway.send()
	// The watch streams begin to end after this pause, and have the first round below for that.
	_ = syncutil.Sleep(c.ctx, idleTime)
	for {
		ended := c.callsEnded.Load()
		if syncutil.Sleep(c.ctx, idleTime) != nil {
			return
		}
		// If as many calls have begun by now as had ended before the sleep, none was in progress
		// meanwhile.
		if c.callsBegun.Load() == ended && !c.hasUnreadResponses() {
			c.disconnect()
			return
		}
	}
}

func (c *conn) isSentAway() bool {
	select {
	case <-c.sentAway:
		return true
	default:
		return false
	}
}

// isHeldByCall reports whether a call from before the move keeps the connection in use.
func (c *conn) isHeldByCall() bool {
	return c.isSentAway() && int32(c.begunBeforeMove.Load()-c.callsEnded.Load()) > 0
}

// serveUntilMove is like serve, for a watch over HTTP/1. When the client is sent away, the response
// ends without an error. Patroni then watches again, whereas it logs a cut as a failure.
func (c *call) serveUntilMove(m *method) error {
	ctx, end := context.WithCancel(c.ctx)
	defer end()
	c.ctx = ctx
	c.server.running.Go(func() {
		select {
		case <-c.conn.sentAway:
			// The stream ends by itself before, unless its client does not read.
			_ = syncutil.Sleep(ctx, 2*idleTime)
			end()
		case <-ctx.Done():
		}
	})

	err := c.serve(m)
	if errors.Is(err, errMoved) || (ctx.Err() != nil && status.Code(err) == codes.Canceled) {
		return nil
	}
	return err
}

func (c *conn) hasUnreadResponses() bool {
	return c.usage.unread.amount.Load()+c.usage.unreadLists.amount.Load() > 0
}

// resumes reports whether clients automatically resume a call of m on their next connection.
// Closing the connection does not disturb such a call.
func (m *method) resumes() bool {
	return m.kind == watchKind || m.name == pb.Lease_LeaseKeepAlive_FullMethodName
}
