package etcd

import (
	"cmp"
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/inside"
)

// This file takes access away from clients that are already connected
// (catalog/DESIGN.md#revocations). There are three reasons:
//
//   - The client's certificate is revoked, or is that of a removed node. That closes its
//     connection.
//   - The operator has suspended the keyspace.
//   - The node has been out of contact with the cluster for so long that it may have missed a
//     revocation or a suspension (checkContact).
//
// The last two reasons fail the calls but keep the connection, because one connection may use
// several keyspaces. A new call is refused by enterKeyspace. A long-running call, such as a watch,
// is ended as follows:
//
//  1. The call registers with endIfDenied, which ties it to k.clientAccess. All such calls of the
//     keyspace k share its context.
//  2. When access is denied, endDenied cancels the context, which cancels the calls.
//
// A standby is another cluster that keeps a copy of this cluster's keyspaces. A suspension does not
// apply to its calls, so they share another context, that of k.standbyAccess. The same
// holds for an undo (undo.go), with k.undoAccess.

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
		// reconnect and reach the new one. A deletion suspends it too, and frees the name.
		if err := k.checkName(view); err != nil {
			return err
		}
		return errSuspended(k.name)
	}
	return s.checkContact()
}

// checkContact returns an error if this node has been unable for too long to confirm that its
// catalog is up to date, or if that catalog is below the minimum serving level.
func (s *Server) checkContact() error {
	if err := cmp.Or(inside.Host(s.host).MinLevelErr(), s.contact.Err()); err != nil {
		return status.Error(codes.Unavailable, "flotilla: "+err.Error())
	}
	return nil
}

// maxMinLevelWaiters bounds the calls that wait in awaitMinLevel, where no other limit counts them
// yet.
const maxMinLevelWaiters = 1024

// awaitMinLevel refuses every call but a health check while the cluster is below the upgrade level
// at which this version serves. The rise normally follows within a moment of the node's start, and
// etcd's clients do not repeat a refused write. So a call waits as long as it would for a leader.
func (c *call) awaitMinLevel(m *method) error {
	s := c.server
	if !inside.Host(s.host).BelowMinLevel() || strings.HasPrefix(m.name, "/"+healthpb.Health_ServiceDesc.ServiceName+"/") {
		return nil
	}
	defer s.minLevelWaiters.Add(-1)
	if s.minLevelWaiters.Add(1) <= maxMinLevelWaiters && !c.needsLeader {
		ctx, cancel := context.WithTimeout(c.ctx, s.cfg.requestTimeout())
		defer cancel()
		defer context.AfterFunc(s.ctx, cancel)()
		if inside.Host(s.host).WaitMinLevel(ctx) == nil {
			return nil
		}
	}
	if !inside.Host(s.host).BelowMinLevel() {
		return nil
	}
	// A new cluster only lacks its first leader, for which etcd's clients know an error.
	if c.needsLeader || bootstrap.IsNew(s.host.View()) {
		return rpctypes.ErrGRPCNoLeader
	}
	return s.checkContact()
}

// deniedDespiteSuspension is like accessDenied, for a caller to whom a suspension does not apply. A
// standby cluster thus keeps its copy up to date during a suspension, as a backup does.
func (s *Server) deniedDespiteSuspension(k *keyspace) error {
	err := s.accessDenied(k)
	// The code PermissionDenied means a suspension. accessDenied has returned before it checked the
	// contact, so that check is still needed.
	if status.Code(err) != codes.PermissionDenied {
		return err
	}
	return s.checkContact()
}

// accessDenied returns the reason why this node currently refuses the caller access to k, or nil.
func (c *call) accessDenied(k *keyspace) error {
	switch {
	case c.conn.isStandby():
		return c.server.deniedDespiteSuspension(k)
	case c.isUndo():
		return c.server.undoDenied(k)
	}
	return c.server.accessDenied(k)
}

// enterKeyspace is the last check before any call may use k. If the call is allowed, and its
// connection was not assigned to a keyspace yet, the connection now counts against k's limits.
func (c *call) enterKeyspace(k *keyspace) error {
	if err := c.accessDenied(k); err != nil {
		return err
	}
	return c.conn.assignToKeyspace(k)
}

// sharedAccess is the context of those long-running calls of a keyspace that lose their access
// together. Once cancelled, ctx is nil until the next call makes a new one. Server.mu guards it.
type sharedAccess struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// endIf ends the calls if denied returns a reason to refuse them access to k.
func (a *sharedAccess) endIf(denied func(*keyspace) error, k *keyspace) {
	if a.ctx == nil {
		return
	}
	err := denied(k)
	if err != nil {
		a.cancel(err)
		a.ctx = nil
	}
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
	access := &k.clientAccess
	switch {
	case c.conn.isStandby():
		access = &k.standbyAccess
	case c.isUndo():
		access = &k.undoAccess
	}
	if access.ctx == nil {
		access.ctx, access.cancel = context.WithCancelCause(context.Background())
	}
	ctx := access.ctx
	return context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })
}

// endDenied ends the streams and the waiting calls of all keyspaces whose clients are
// denied access.
func (s *Server) endDenied() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.keyspaces {
		k.clientAccess.endIf(s.accessDenied, k)
		k.standbyAccess.endIf(s.deniedDespiteSuspension, k)
		k.undoAccess.endIf(s.undoDenied, k)
	}
}

// checkRevoked returns an error if the client's certificate is revoked in view.
func (c *conn) checkRevoked(view *catalog.View) error {
	err := certauth.CheckClient(view, c.leaf)
	if err == nil && c.rights.Keyspace != "" {
		return certauth.CheckTenant(view, c.leaf, c.rights.Keyspace, c.credential.issuer)
	}
	return err
}

// disconnectIfRevoked closes the connection if its certificate (c.leaf) is revoked, or if the
// certificate's issuer has been removed from the keyspace. A connection that is already being
// rejected (c.refusal) stays open, so that its client can receive the reason.
func (c *conn) disconnectIfRevoked() {
	if c.refusal != nil || c.ctx.Err() != nil {
		return
	}
	if err := c.checkRevoked(c.listener.view()); err != nil {
		c.auditRefusal(err)
		c.disconnect()
	} else if c.lostIssuer(c.listener.view()) {
		c.disconnect()
	}
}
