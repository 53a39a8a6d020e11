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
// TLS shows a certificate only in the handshake. etcd's Go client reads its files again for each
// handshake, but keeps a connection for months. So a kube-apiserver whose files were renewed in
// time would look like one that is about to be locked out.
//
// A connection is closed anyway when its certificate expires. This file moves that disconnect to an
// idle moment before the warning begins. A warning is then about a client that has reconnected with
// the old certificate.

const (
	// idleTime is how long a connection must have had no request, so that its last response
	// has left.
	idleTime = 250 * time.Millisecond
	// The disconnect falls into a window that ends when the warning begins. The window's length is
	// the time from the first warning to the expiry, divided by recheckDivisor. For example, a
	// certificate of 32 days is warned of from day 24, so the window begins at day 23. That is
	// after the usual renewal at two thirds of the lifetime, so the client already has its
	// new files.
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
	// A connection that was made within the window needs no recheck. That includes the connection
	// that a client makes after a recheck.
	if wait <= 0 || window <= 0 {
		return
	}
	// Pick a random time in the first half of the window, so that the connections of one client do
	// not all end together.
	at := warning.Add(rand.N(window)/2 - window)
	timer := time.AfterFunc(time.Until(at), c.disconnectWhenIdle)
	context.AfterFunc(c.ctx, func() { timer.Stop() })
}

// disconnectWhenIdle closes the connection once it has had no call for idleTime, and no response
// waits to be read. Calls that clients resume (see resumes) do not count.
func (c *conn) disconnectWhenIdle() {
	for {
		ended := c.callsEnded.Load()
		if syncutil.Sleep(c.ctx, idleTime) != nil {
			return
		}
		// If as many calls have begun by now as had ended before the sleep, none was in progress
		// meanwhile. The disconnect ends c.ctx, and so the loop.
		if c.usage.unread.amount.Load()+c.usage.unreadLists.amount.Load() == 0 && c.callsBegun.Load() == ended {
			c.disconnect()
		}
	}
}

// resumes reports whether clients resume a call of m on their next connection.
func (m *method) resumes() bool {
	return m.kind == watchKind || m.name == pb.Lease_LeaseKeepAlive_FullMethodName
}
