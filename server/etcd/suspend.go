package etcd

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/tenant/certauth"
)

// This file takes access away from clients that have been let in (ADR 0025). There are three
// reasons:
//
//   - The client's certificate is revoked. That closes its connection.
//   - The operator has suspended the keyspace.
//   - The node has been out of contact with the cluster for so long that it may have missed a
//     revocation or a suspension (checkContact).
//
// The last two fail only the calls, because one connection may use several keyspaces. A new call is
// refused by enter. A stream or a waiting call registers with endIfDenied, on a context that all
// such calls of the keyspace share (accessCtx), and endDenied cancels that context.
//
// A standby is another cluster that keeps a copy of this one's keyspaces. A suspension does not
// apply to it.

// errSuspended returns the error for the clients of a suspended keyspace. Its code and its words up
// to "is suspended" must not change, because the link of another cluster recognizes it by them.
func errSuspended(name string) error {
	return status.Errorf(
		codes.PermissionDenied,
		"flotilla: keyspace %s is suspended: its operator can run `flotilla keyspace resume`",
		name,
	)
}

// accessDenied returns why this node currently serves no client of k, or nil. The error is a gRPC
// status. It reveals that k exists, so call it only for a caller who may know that.
func (s *Server) accessDenied(k *keyspace) error {
	// The node was started with the order not to open this keyspace.
	if s.guard.LeftClosed(k.id) {
		return status.Errorf(codes.Unavailable, "flotilla: keyspace %s is left closed at node %d (--leave-closed)",
			k.name, s.host.NodeID())
	}
	if view := s.host.View(); view.IsSuspended(k.id) {
		// A restore suspends the keyspace that it replaces, and takes its name. The clients of such
		// a keyspace get another error, because they are to reconnect to the new one.
		if view.NameOf(k.id) != k.name {
			return errReplaced
		}
		return errSuspended(k.name)
	}
	return s.checkContact()
}

func (s *Server) checkContact() error {
	if err := s.contact.Err(); err != nil {
		return status.Error(codes.Unavailable, "flotilla: "+err.Error())
	}
	return nil
}

// accessDenied is Server.accessDenied, except that it lets a standby cluster into a suspended
// keyspace. So the standby keeps protecting the data, as a backup does.
func (c *call) accessDenied(k *keyspace) error {
	err := c.server.accessDenied(k)
	// PermissionDenied is the code of a suspension. A standby is exempt from that, but not from the
	// check of contact, which Server.accessDenied has then skipped.
	if err == nil || !c.conn.isStandby() || status.Code(err) != codes.PermissionDenied {
		return err
	}
	return c.server.checkContact()
}

// enter is the last check on every path into k. If it lets the call in, a connection that had no
// keyspace so far begins to count against k's limits.
func (c *call) enter(k *keyspace) error {
	if err := c.accessDenied(k); err != nil {
		return err
	}
	return c.conn.assignToKeyspace(k)
}

// endIfDenied has cancel called once accessDenied fails for k. The caller must call stop.
func (c *call) endIfDenied(k *keyspace, cancel context.CancelCauseFunc) (stop func() bool) {
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := c.accessDenied(k); err != nil { // under the lock, so that endDenied misses nothing
		cancel(err)
	}
	if k.accessCtx == nil {
		k.accessCtx, k.cancelAccess = context.WithCancelCause(context.Background())
	}
	access := k.accessCtx
	return context.AfterFunc(access, func() {
		// The stream of a standby outlasts a suspension. It is then not registered any more, so a
		// later loss of contact does not end it. The standby notices that loss anyway, because it
		// also makes short calls, and those fail.
		if !c.conn.isStandby() || c.accessDenied(k) != nil {
			cancel(context.Cause(access))
		}
	})
}

// endDenied ends the streams and the waiting calls of all keyspaces whose clients are
// denied access.
func (s *Server) endDenied() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.keyspaces {
		if k.accessCtx == nil {
			continue
		}
		if err := s.accessDenied(k); err != nil {
			k.cancelAccess(err)
			k.accessCtx = nil
		}
	}
}

// disconnectIfRevoked closes the connection if its certificate is revoked, or its issuer
// distrusted. A connection that is already being rejected (c.refusal) stays open, so that its
// client can receive the reason.
func (c *conn) disconnectIfRevoked() {
	if c.refusal != nil || c.ctx.Err() != nil {
		return
	}
	if err := certauth.CheckRevoked(c.listener.view(), c.leaf); err != nil {
		c.auditRefusal(err)
		c.disconnect()
	} else if c.lostIssuer(c.listener.view()) {
		c.disconnect()
	}
}
