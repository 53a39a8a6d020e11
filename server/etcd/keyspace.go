package etcd

import (
	"context"
	"sync/atomic"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/link"
	"flotilla/internal/status/diagnose"
	"flotilla/internal/tenant/fair"
	"flotilla/quictransport/pki"
	"flotilla/server/keyspaces"
)

// keyspace is what the server keeps of one keyspace. If a name is deleted and created again, it
// gets a new keyspace value.
type keyspace struct {
	// These fields identify the keyspace, and never change. group is nil in the placeholder that
	// noKeyspace returns.

	name      string
	id        flotilla.GroupID
	group     *flotilla.Group
	clusterID uint64
	// ctx ends when the keyspace is deleted or the server closes. The cause is a gRPC status.
	ctx context.Context
	end context.CancelCauseFunc

	// All clients of the keyspace at this node share these fields, so more connections gain them
	// nothing. Each is safe for concurrent use.

	usage
	tenant      *keyspaces.Tenant
	traffic     traffic
	clients     *diagnose.Table
	tokens      tokensInUse
	issued      issuedTokens
	tokenLookup tokenLookup
	leaderCheck leaderCheck
	// writtenRevision is the highest revision with which this node has answered a write.
	writtenRevision atomic.Int64
	following       following

	// Server.mu guards the fields below.

	// strandedCtx is cancelled by cancelStranded when the node is found stuck in an old epoch
	// (stranded.go). It is then nil until the next stream.
	strandedCtx    context.Context
	cancelStranded context.CancelFunc
	// accessCtx is cancelled by cancelAccess when its clients are denied access. It is then nil
	// until the next stream.
	accessCtx    context.Context
	cancelAccess context.CancelCauseFunc
}

// keyspaceOf returns the keyspace that the catalog has under this name and id.
func (s *Server) keyspaceOf(name string, id flotilla.GroupID) (*keyspace, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	view := s.host.View() // under the lock, so that followDeletions misses nothing
	if now, found := view.Keyspace(name); !found {
		return nil, noSuchKeyspace(name)
	} else if now != id {
		return nil, errReplaced
	}

	s.endIfRenamed(id, view)
	k := s.keyspaces[id]
	if k == nil {
		k = &keyspace{
			name:      name,
			id:        id,
			group:     s.host.Group(id).Monotonic(),
			clusterID: link.ClusterID(view, id),
			usage:     s.keyspaceUsage(),
		}
		k.tenant = s.node.Tenant(id)
		k.tokenLookup.gate = fair.NewGate(1)
		k.tokens.verifiedQuota = s.tokens.part(maxTokensInUse)
		k.tokens.learnedQuota = s.learnedTokens.part(maxTokensInUse)
		k.clients = s.recorder.NewTable(name)
		k.ctx, k.end = context.WithCancelCause(s.ctx)
		s.keyspaces[id] = k
	}
	return k, nil
}

// noKeyspace returns a placeholder keyspace, which holds the limits for a role's calls that need no
// keyspace.
func (s *Server) noKeyspace(role pki.Rights) *keyspace {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.roles[role] == nil {
		// The memory of a role counts under group 0, and that of callers without rights in an
		// account of their own.
		var account flotilla.GroupID
		if role == (pki.Rights{}) {
			account = anonymousGroup
		}
		s.roles[role] = &keyspace{
			ctx:    s.ctx,
			tenant: s.node.Tenant(account),
			usage:  s.keyspaceUsage(),
		}
	}
	return s.roles[role]
}

// followDeletions ends each keyspace when it is deleted, or a restore takes its name.
func (s *Server) followDeletions(was *catalog.View) {
	for view := range s.host.Topology(s.ctx) {
		for g := range view.ChangedSince(was) {
			_ = s.guard.Do(g.ID, "ending its clients", func() error {
				s.mu.Lock()
				defer s.mu.Unlock()
				s.endIfRenamed(g.ID, s.host.View()) // view may be older than the keyspace's name
				return nil
			})
		}
		was = view
	}
}

// endIfRenamed ends the keyspace of group id, and with it the long-lived calls, if the group no
// longer has the keyspace's name. The caller holds s.mu, and has taken view under it.
func (s *Server) endIfRenamed(id flotilla.GroupID, view *catalog.View) {
	k, name := s.keyspaces[id], view.NameOf(id)
	if k == nil || k.name == name {
		return
	}
	cause := noSuchKeyspace(k.name)
	// Another group has the name, and this one lives on under a new name: that is a restore.
	if _, found := view.Keyspace(k.name); found && name != "" {
		cause = errReplaced
	}
	k.end(cause)
	k.clients.Clear()
	delete(s.keyspaces, id)
}
