package etcd

import (
	"context"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/util/syncutil"
)

// This file avoids false warnings about client certificates that expire soon.
//
// A node sees a client's certificate only in the TLS handshake. etcd's Go client reads its files
// again for each handshake, but keeps a connection for months. So after the files of a
// kube-apiserver were renewed in time, the node would still see the old certificate, and warn that
// it expires.
//
// The node closes a connection anyway when its certificate expires. This file closes it earlier, at
// an idle moment shortly before the warning would begin. That is called a recheck, because the
// client reconnects and shows its current certificate. So a warning is only given for a client that
// really still has the old one.

const (
	// idleTime is how long a connection must have had no call before it is closed. By then its last
	// response has been sent.
	idleTime = 250 * time.Millisecond
	// recheckDivisor sets the length of the window in which the recheck happens. The window ends
	// when the warning begins, and lasts an eighth of the time from then to the expiry.
	//
	// For example, a certificate of 32 days is warned of from day 24, so the window begins at day
	// 23. That is after the usual renewal at two thirds of the lifetime, so the client already has
	// its new files.
	recheckDivisor = 8
)

// scheduleRecheck arranges for a gRPC connection to be closed shortly before its certificate is due
// for a warning. A connection that is never idle stays open.
func (c *conn) scheduleRecheck() {
	if c.certificate == nil {
		return
	}
	warning := c.certificate.WarningBegins()
	window := c.certificate.Ends.Sub(warning) / recheckDivisor
	wait := time.Until(warning.Add(-window))
	// A connection that was made after the window began needs no recheck. That includes the
	// connection that a client makes after a recheck.
	if wait <= 0 || window <= 0 {
		return
	}
	// Pick a random time in the first half of the window, so that the connections of one client do
	// not all end together.
	at := warning.Add(rand.N(window)/2 - window)
	timer := time.AfterFunc(time.Until(at), c.disconnectWhenIdle)
	context.AfterFunc(c.ctx, func() { timer.Stop() })
}

// disconnectWhenIdle closes the connection once it has had no call for idleTime, and the client has
// read all responses. Watches and keep-alive streams do not count as calls here; see
// method.resumes.
func (c *conn) disconnectWhenIdle() {
	for {
		ended := c.callsEnded.Load()
		if syncutil.Sleep(c.ctx, idleTime) != nil {
			return
		}
		// The two amounts are the bytes of responses that the client has not read. If as many calls
		// have begun by now as had ended before the sleep, none was in progress meanwhile. The
		// disconnect ends c.ctx, and so the loop.
		if c.usage.unread.amount.Load()+c.usage.unreadLists.amount.Load() == 0 && c.callsBegun.Load() == ended {
			c.disconnect()
		}
	}
}

// resumes reports whether clients automatically resume a call of m on their next connection.
// Closing the connection does not disturb such a call.
func (m *method) resumes() bool {
	return m.kind == watchKind || m.name == pb.Lease_LeaseKeepAlive_FullMethodName
}
