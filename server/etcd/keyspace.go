package etcd

import (
	"context"
	"sync/atomic"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/util/fair"
	"flotilla/quictransport/pki"
	"flotilla/server/internal/pace"
	"flotilla/server/keyspaces"
	"flotilla/server/link"
)

// keyspace is the etcd server's state for one keyspace: the handle on its group, and the limits and
// statistics that its clients at this node share.
//
// keyspaceOf creates the value when the first call for the keyspace arrives. The value stands for
// one group under one name. The group loses that name when it is deleted, or when a restore
// replaces it. endIfRenamed then cancels the value's context, which ends its calls, and forgets the
// value. If the name is used again, it gets a new value.
type keyspace struct {
	// These fields identify the keyspace, and never change. clusterID is the id under which it
	// appears to etcd's clients. group is nil in the placeholder that placeholderKeyspace returns.

	name      string
	id        flotilla.GroupID
	group     *flotilla.Group
	clusterID uint64
	// ctx ends when the keyspace is deleted or the server closes. The cause is a gRPC status.
	ctx context.Context
	end context.CancelCauseFunc

	// All clients of the keyspace at this node share these fields, so a client gains nothing by
	// opening more connections. Each is safe for concurrent use. usage counts the resources that
	// the clients hold, against the keyspace's limits.

	usage
	// tenant has the keyspace's memory and its share of the processors.
	tenant *keyspaces.Tenant
	// pacer holds the clients' writes to the keyspace's write rate.
	pacer *pace.Pacer
	// traffic counts requests for the metrics, and clients records who makes them.
	traffic traffic
	clients *diagnose.Table
	// tokens are the login tokens that clients are using, and issued those that this node has just
	// signed. tokenLookup is the state for asking other nodes about a token.
	tokens      tokensInUse
	issued      issuedTokens
	tokenLookup tokenLookup
	// leaderCheck watches for the loss of the keyspace's leader.
	leaderCheck leaderCheck
	// writtenRevision is the highest revision with which this node has answered a write.
	writtenRevision atomic.Int64
	// following is what the server knows of the keyspace's link to a source.
	following following

	// Server.mu guards the fields below.

	// strandedCtx ends the keyspace's streams when this node has fallen behind the cluster and gets
	// no more changes of the keyspace (stranded.go). After cancelStranded it is nil, until the next
	// stream makes a new one.
	strandedCtx    context.Context
	cancelStranded context.CancelFunc
	// clientAccess ends the streams of the keyspace's clients when they are denied access.
	// standbyAccess and undoAccess do so for the streams of standbys and of an undo, which outlast
	// a suspension.
	clientAccess, standbyAccess, undoAccess sharedAccess
}

// keyspaceOf returns the value for the keyspace with this name and group id, and creates it if
// needed. It fails if, in the catalog, the name does not belong to that group any more.
func (s *Server) keyspaceOf(name string, id flotilla.GroupID) (*keyspace, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Take the view under the lock. Otherwise followDeletions could handle a deletion just before
	// the value is added here, and the value would never be ended.
	view := s.host.View()
	if currentID, found := view.Keyspace(name); !found {
		return nil, noSuchKeyspace(name)
	} else if currentID != id {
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
		// Each of the two quotas limits this keyspace's tokens, and also counts them against the
		// limit of the whole node.
		k.tokens.verifiedQuota = s.tokens.child(maxTokensInUse)
		k.tokens.learnedQuota = s.learnedTokens.child(maxTokensInUse)
		k.clients = s.recorder.NewTable(name)
		k.ctx, k.end = context.WithCancelCause(s.ctx)
		k.pacer = s.node.NewPacer(k.ctx, id)
		s.keyspaces[id] = k
	}
	return k, nil
}

// missingGroup is a made-up group id. The connections and unassigned calls of all certificates
// whose keyspace is not in the local catalog count under it, so that past tenants take nothing from
// operators.
const missingGroup = recordsGroup - 1

// placeholdersByRights has the placeholder keyspaces that share one memory account. Its keys name
// no keyspace, so there are only a few of them.
type placeholdersByRights map[pki.Rights]*keyspace

// placeholderKeyspace returns a placeholder keyspace for calls that belong to no keyspace. There is
// one for each memory account and each role that a caller's certificate can have. It holds the
// limits for those calls.
func (s *Server) placeholderKeyspace(rights pki.Rights) *keyspace {
	s.mu.Lock()
	defer s.mu.Unlock()
	// Take the view under the lock, for the same reason as in keyspaceOf.
	account := unassignedAccount(s.host.View(), rights)
	if s.placeholders[account] == nil {
		s.placeholders[account] = placeholdersByRights{}
	}

	byRights := s.placeholders[account]
	// The account stands for the name. With it, every missing keyspace would leave an entry.
	rights.Keyspace = ""
	if byRights[rights] == nil {
		byRights[rights] = &keyspace{
			ctx:    s.ctx,
			tenant: s.node.Tenant(account),
			usage:  s.keyspaceUsage(),
		}
	}
	return byRights[rights]
}

// unassignedAccount returns the group whose memory account pays for the unassigned calls of a
// caller with these rights. A tenant pays for its own, so that its logins cannot keep out those of
// another. Only view decides, because a health check must not wait for group 0.
func unassignedAccount(view *catalog.View, rights pki.Rights) flotilla.GroupID {
	if rights == (pki.Rights{}) {
		return anonymousGroup
	}
	if rights.Keyspace == "" {
		return 0
	}
	id, found := view.Keyspace(rights.Keyspace)
	if !found {
		return missingGroup
	}
	return id
}

// followDeletions watches the catalog, and ends each keyspace when it is deleted or a restore gives
// its name to another group. It also forgets the placeholders of a deleted keyspace. was is the
// view of the catalog from which to start.
func (s *Server) followDeletions(was *catalog.View) {
	for view := range s.host.Topology(s.ctx) {
		for g := range view.ChangedSince(was) {
			_ = s.guard.Do(g.ID, "ending its clients", func() error {
				s.mu.Lock()
				defer s.mu.Unlock()
				// Use the latest view. The keyspace may have got its name after the loop's view,
				// and would then seem renamed.
				s.endIfRenamed(g.ID, s.host.View())
				if g.Deleted {
					delete(s.placeholders, g.ID)
				}
				return nil
			})
		}
		was = view
	}
}

// endIfRenamed ends the keyspace of group id, and with it the long-lived calls, if in view the
// group does not have the keyspace's name. The caller holds s.mu, and has taken view under it.
func (s *Server) endIfRenamed(id flotilla.GroupID, view *catalog.View) {
	k := s.keyspaces[id]
	if k == nil {
		return
	}
	if cause := k.checkName(view); cause != nil {
		k.end(cause)
		k.clients.Clear()
		delete(s.keyspaces, id)
	}
}

// checkName returns the error for k's clients if in view its group has lost the name.
func (k *keyspace) checkName(view *catalog.View) error {
	name := view.NameOf(k.id)
	if name == k.name {
		return nil
	}
	// If another group has the name, and this group still exists under a new name, a restore has
	// replaced it.
	if _, found := view.Keyspace(k.name); found && name != "" {
		return errReplaced
	}
	return noSuchKeyspace(k.name)
}
