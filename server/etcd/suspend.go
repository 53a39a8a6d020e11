package etcd

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/tenant/certauth"
)

// This file takes access away from clients that are already connected (ADR 0025). There are three
// reasons:
//
//   - The client's certificate is revoked. That closes its connection.
//   - The operator has suspended the keyspace.
//   - The node has been out of contact with the cluster for so long that it may have missed a
//     revocation or a suspension (checkContact).
//
// The last two reasons fail the calls but keep the connection, because one connection may use
// several keyspaces. A new call is refused by enterKeyspace. A long-running call, such as a watch,
// is ended as follows:
//
//  1. The call registers with endIfDenied, which ties it to k.accessCtx. All such calls of the
//     keyspace k share that context.
//  2. When access is denied, endDenied cancels the context, which cancels the calls.
//
// A standby is another cluster that keeps a copy of this cluster's keyspaces. A suspension does not
// apply to its calls.

// errSuspended returns the error for the clients of a suspended keyspace. Its code and its text up
// to "is suspended" must not change. Another cluster that replicates this keyspace recognizes a
// suspension by them.
func errSuspended(name string) error {
	return status.Errorf(
		codes.PermissionDenied,
		"flotilla: keyspace %s is suspended: its operator can run `flotilla keyspace resume`",
		name,
	)
}

// accessDenied returns the reason why this node currently refuses all clients of k, or nil if it
// serves them. The error is a gRPC status. It reveals that k exists, so call accessDenied only for
// a caller who is allowed to know that.
func (s *Server) accessDenied(k *keyspace) error {
	// The operator has started the node with --leave-closed, so that it does no work at all for
	// this keyspace.
	if s.guard.LeftClosed(k.id) {
		return status.Errorf(codes.Unavailable, "flotilla: keyspace %s is left closed at node %d (--leave-closed)",
			k.name, s.host.NodeID())
	}
	if view := s.host.View(); view.IsSuspended(k.id) {
		// A restore suspends the keyspace that it replaces, and gives its name to the restored
		// keyspace. The clients of the replaced keyspace get errReplaced, because they should
		// reconnect and reach the new one.
		if view.NameOf(k.id) != k.name {
			return errReplaced
		}
		return errSuspended(k.name)
	}
	return s.checkContact()
}

// checkContact returns an error if this node has been unable for too long to confirm that its
// catalog is up to date.
func (s *Server) checkContact() error {
	if err := s.contact.Err(); err != nil {
		return status.Error(codes.Unavailable, "flotilla: "+err.Error())
	}
	return nil
}

// accessDenied is like Server.accessDenied, but lets a standby cluster into a suspended keyspace.
// The standby thus keeps its copy up to date during a suspension, as a backup does.
func (c *call) accessDenied(k *keyspace) error {
	err := c.server.accessDenied(k)
	// The code PermissionDenied means a suspension, from which a standby is exempt.
	// Server.accessDenied has returned before it checked the contact, so that check is
	// still needed.
	if err == nil || !c.conn.isStandby() || status.Code(err) != codes.PermissionDenied {
		return err
	}
	return c.server.checkContact()
}

// enterKeyspace is the last check before any call may use k. If the call is allowed, and its
// connection was not assigned to a keyspace yet, the connection now counts against k's limits.
func (c *call) enterKeyspace(k *keyspace) error {
	if err := c.accessDenied(k); err != nil {
		return err
	}
	return c.conn.assignToKeyspace(k)
}

// endIfDenied arranges for cancel to be called when access to k is denied. The caller must call
// stop when its call ends.
func (c *call) endIfDenied(k *keyspace, cancel context.CancelCauseFunc) (stop func() bool) {
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	// Check while holding the lock. Then a denial is either seen here, or handled by a later
	// endDenied.
	if err := c.accessDenied(k); err != nil {
		cancel(err)
	}
	if k.accessCtx == nil {
		k.accessCtx, k.cancelAccess = context.WithCancelCause(context.Background())
	}
	access := k.accessCtx
	return context.AfterFunc(access, func() {
		// Do not end a standby's stream for a mere suspension. This function runs only once, so a
		// later loss of contact does not end that stream either. The standby notices such a loss
		// anyway, because it also makes short calls, and those fail.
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

// disconnectIfRevoked closes the connection if its certificate (c.leaf) is revoked, or if the
// certificate's issuer has been removed from the keyspace. A connection that is already being
// rejected (c.refusal) stays open, so that its client can receive the reason.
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
