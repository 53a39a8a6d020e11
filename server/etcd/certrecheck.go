package etcd

import (
	"context"
	"math/rand/v2"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/util/syncutil"
)

// TLS shows a certificate only in the handshake. etcd's Go client reads its files again for each
// handshake, but keeps a connection for months, so a kube-apiserver whose files were renewed in
// time would look like one that is about to be locked out. A connection is closed anyway when its
// certificate expires. This file moves that disconnect to an idle moment before the warning, so the
// warning is about a client that has come back with the old certificate.

const (
	// idleTime is how long a connection must have had no request, so that its last response
	// has left.
	idleTime = 250 * time.Millisecond
	// recheckDivisor places the disconnect: it precedes the warning by at most this part of the
	// warning's length. That is still after the usual renewal at two thirds of the lifetime.
	recheckDivisor = 8
)

// scheduleRecheck has a connection of gRPC closed once before its certificate is due for a warning.
// One that is never idle stays.
func (c *conn) scheduleRecheck() {
	if c.certificate == nil {
		return
	}
	warning := c.certificate.WarningBegins()
	window := c.certificate.Ends.Sub(warning) / recheckDivisor
	wait := time.Until(warning.Add(-window))
	// the handshake is recent enough, as is that of a client that comes back
	if wait <= 0 || window <= 0 {
		return
	}
	// the connections of one client do not all end together
	at := warning.Add(rand.N(window)/2 - window)
	timer := time.AfterFunc(time.Until(at), c.disconnectWhenIdle)
	context.AfterFunc(c.ctx, func() { timer.Stop() })
}

func (c *conn) disconnectWhenIdle() {
	for {
		ended := c.callsEnded.Load()
		if syncutil.Sleep(c.ctx, idleTime) != nil {
			return
		}
		if c.usage.unread.amount.Load()+c.usage.unreadLists.amount.Load() == 0 && c.callsBegun.Load() == ended {
			c.disconnect()
		}
	}
}

// resumes reports whether clients carry a call of m on over their next connection.
func (m *method) resumes() bool {
	return m.kind == watchKind || m.name == pb.Lease_LeaseKeepAlive_FullMethodName
}
