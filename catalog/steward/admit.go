package steward

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// HandleJoin serves a request of a joiner, a node that wants to enter the cluster. from is the node
// named in its certificate. It is NoNode for a joiner without a certificate, which may only ask for
// one. A join is safe to repeat. Errors are *wire.Error, and a retryable error may be retried at
// any member.
//
// A join has these steps:
//  1. A joiner without a certificate trades a join token for one (certify).
//  2. The member that it has asked registers it in the catalog (admit), together with its
//     generation, the number that identifies its data directory.
//  3. The leader of group 0 adds the node to that group, and reports the new membership to the
//     catalog.
//  4. The joiner gets a copy of the catalog, from which its own replica of group 0 starts
//     (Welcome).
func (s *Steward) HandleJoin(ctx context.Context, from wire.NodeID, request []byte) ([]byte, error) {
	req, err := readRequest(request)
	if err != nil {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Cause:  err,
			Detail: "join: " + err.Error(),
		}
	}

	// A node whose epoch is behind may have an outdated catalog, and must not admit anybody.
	if err := s.cfg.Administrable(); err != nil {
		return nil, &wire.Error{Code: wire.CodeStaleEpoch, Detail: err.Error()}
	}
	ctx, cancel := context.WithTimeout(ctx, admitTimeout)
	defer cancel()

	switch req := req.(type) {
	case *admitRequest:
		return s.handleAdmit(ctx, from, req)
	case *replaceRequest:
		return s.replace(ctx, from, req)
	case *certifyRequest:
		return s.certify(ctx, req)
	}
	return nil, &wire.Error{Code: wire.CodeBadRequest, Detail: "join request of an unknown kind"}
}

// handleAdmit admits a node, waits until the leader of group 0 has added it as a member, and
// returns the reply.
func (s *Steward) handleAdmit(ctx context.Context, from wire.NodeID, req *admitRequest) ([]byte, error) {
	if from == wire.NoNode || req.Node != from || req.Node == s.cfg.Self || req.Generation == 0 {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("node %d cannot join as node %d here", from, req.Node),
		}
	}
	if err := dialable(req.Addr); err != nil {
		return nil, err
	}
	// Refuse a joiner whose version is too old for the cluster, or that cannot host the cluster's
	// keyspaces.
	if s.cfg.Meta.View().Bars(req.Version) {
		return nil, errNeedsUpgrade
	}
	if s.cfg.Meta.View().UsesKeyspaces && !req.Keyspaces {
		return nil, errNeedsKeyspaces
	}

	if err := s.admit(ctx, req); err != nil {
		return nil, err
	}
	s.Wake()
	for {
		view := s.cfg.Meta.View()
		// Check again, because the first keyspace may have been created during the admission.
		if view.UsesKeyspaces && !req.Keyspaces {
			return nil, errNeedsKeyspaces
		}
		// Poll until the node has been reported as a member of group 0.
		if reply := Welcome(view, req.Node, req.Generation, s.cfg.Base); reply != nil {
			return reply, nil
		}
		if syncutil.Sleep(ctx, joinPoll) != nil {
			return nil, &wire.Error{
				Code: wire.CodeOverloaded, Cause: context.Cause(ctx),
				Detail: fmt.Sprintf("node %d is admitted, but is not a member of group 0 yet: check that group 0 has a leader",
					req.Node),
			}
		}
	}
}

// admit registers the data directory in req for its node. It does not replace a directory from
// which the node is still connected.
func (s *Steward) admit(ctx context.Context, req *admitRequest) error {
	for range maxAttempts {
		c, err := Admission(s.cfg.Meta.View(), req.Node, req.Generation, req.Addr, req.Version)
		if err != nil {
			return err
		}
		// c.Old is the generation that is registered for the node, or 0 for a new node. If it is
		// not the joiner's, no process may still be running from that directory.
		if c.Old != c.Generation {
			if err := s.awaitDisconnected(ctx, c.ID, c.Old); err != nil {
				return err
			}
		}
		r, err := s.propose(ctx, c)
		if err != nil {
			return err
		}
		if done, err := Admitted(req.Node, r.Outcome); done || err != nil {
			return err
		}
	}
	return &wire.Error{
		Code:   wire.CodeOverloaded,
		Detail: fmt.Sprintf("several data directories join as node %d", req.Node),
	}
}

// Admission returns the command that registers generation as the data directory of node id. It
// fails if the cluster is full.
func Admission(
	view *catalog.View,
	id wire.NodeID,
	generation wire.Generation,
	addr, version string,
) (catalog.AdmitNode, error) {
	n, _ := view.Topology.Find(id)
	c := catalog.AdmitNode{
		ID:         id,
		Generation: generation,
		Old:        n.Generation,
		Addr:       addr,
		HTTP:       n.HTTP,
		Version:    version,
	}
	return c, checkCapacity(view, id)
}

// Admitted reports whether the command from Admission has admitted node id. An error is a final
// refusal. False without an error means that another directory of the node was admitted meanwhile:
// call Admission again.
func Admitted(id wire.NodeID, outcome catalog.Outcome) (bool, error) {
	switch {
	case outcome == catalog.RefusedRemoved:
		return false, &wire.Error{
			Code: wire.CodeUnsafe,
			Detail: fmt.Sprintf("node %d was removed from the cluster, "+
				"and ids cannot be reused: join with a new id", id),
		}
	case outcome == catalog.RefusedVersion: // the upgrade level rose during the admission
		return false, errNeedsUpgrade
	case outcome == catalog.RefusedGeneration:
		return false, nil
	case outcome.Refused():
		return false, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("node %d cannot join: %s", id, outcome),
		}
	}
	return true, nil
}

// awaitDisconnected waits until node id is not connected from the data directory old. The
// connection of a killed process stays open until the peer timeout (s.cfg.Silence). So only a
// connection that lasts for several peer timeouts proves that the node is running, which is
// an error.
func (s *Steward) awaitDisconnected(ctx context.Context, id wire.NodeID, old wire.Generation) error {
	// Count polls rather than elapsed time: while this process is suspended, it cannot notice that
	// a peer has gone silent.
	for left := alivePeerTimeouts * s.cfg.Silence; ; left -= joinPoll {
		if g, connected := s.cfg.Peers()[id]; !connected || g != old {
			return nil
		}
		if left <= 0 {
			return &wire.Error{
				Code:   wire.CodeUnsafe,
				Detail: fmt.Sprintf("node %d is running from another data directory: stop that first", id),
			}
		}
		if syncutil.Sleep(ctx, joinPoll) != nil {
			return &wire.Error{
				Code:   wire.CodeOverloaded,
				Detail: fmt.Sprintf("node %d is still connected from another data directory", id),
			}
		}
	}
}

// checkCapacity refuses a new node if the cluster is full.
func checkCapacity(v *catalog.View, id wire.NodeID) error {
	nodes := 0
	for _, n := range v.Topology.Nodes {
		if n.ID == id {
			return nil
		}
		if n.State != catalog.NodeRemoved {
			nodes++
		}
	}
	if nodes < MaxNodes {
		return nil
	}
	return &wire.Error{
		Code:   wire.CodeConflict,
		Detail: fmt.Sprintf("the cluster has %d nodes, as many as it can have: remove one first", nodes),
	}
}

// Welcome returns the reply to an admitted node: the catalog and the start of its log of group 0.
// It returns nil until the node is a reported member of group 0 and baseOf (see Config.Base)
// succeeds. The caller then tries again with a newer view.
func Welcome(
	view *catalog.View,
	id wire.NodeID,
	generation wire.Generation,
	baseOf func(*catalog.View) (Base, error),
) []byte {
	n, _ := view.Topology.Find(id)
	meta, _ := view.FindGroup(wire.MetadataGroup)
	if n.Generation != generation || !meta.Hosted(id) {
		return nil
	}
	base, err := baseOf(view)
	// The joiner's log must not begin before the index at which it became a member.
	if err != nil || base.Index < meta.SinceOf(id) {
		return nil
	}
	a := admitReply{
		ClusterID: view.Identity.ClusterID,
		Cluster:   view.Identity.ClusterName,
		Base:      base,
		View:      *view,
	}
	return a.append(nil)
}

var errNoCA = &wire.Error{
	Code:   wire.CodeBadRequest,
	Detail: "this node does not have the key of the cluster's CA: put ca.key beside ca.crt, or issue the new node a certificate with 'flotilla cert node'",
}

var errNoToken = &wire.Error{
	Code:   wire.CodeUnsafe,
	Detail: "the join token is unknown, used or expired (an attempt whose answer was lost also uses it up): get a new one with 'flotilla member token'",
}

// tokenKnown reports whether a token is in the catalog. It waits briefly, as another member may
// just have created the token. Checking before proposing keeps guessed tokens out of group 0's log.
func (s *Steward) tokenKnown(ctx context.Context, hash [32]byte) bool {
	ctx, cancel := context.WithTimeout(ctx, tokenWait)
	defer cancel()
	for !slices.ContainsFunc(s.cfg.Meta.View().Tokens, func(t catalog.Token) bool {
		return t.Hash == hash
	}) {
		if syncutil.Sleep(ctx, tokenWait/10) != nil {
			return false
		}
	}
	return true
}

// certify trades a token for a certificate. The certificate is returned only after group 0 has
// marked the token as spent.
func (s *Steward) certify(ctx context.Context, req *certifyRequest) ([]byte, error) {
	hash := pki.HashSecret(req.Secret)
	// Check the token first, so that callers without one learn nothing else about the cluster.
	if !s.tokenKnown(ctx, hash) {
		return nil, errNoToken
	}

	ca, err := s.cfg.Authority()
	if err != nil {
		return nil, errNoCA
	}
	if n, _ := s.cfg.Meta.View().Topology.Find(req.Node); req.Node == wire.NoNode || n.Generation != 0 {
		return nil, &wire.Error{
			Code:   wire.CodeUnsafe,
			Detail: fmt.Sprintf("node %d already exists: a join token is only for new nodes", req.Node),
		}
	}

	// Sign before spending the token, so that a bad request does not use it up.
	cert, err := ca.SignNode(req.CSR, s.cfg.Meta.View().Identity.ClusterName, req.Node)
	if err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Detail: err.Error()}
	}

	r, err := s.propose(ctx, catalog.SpendToken{Hash: hash, Now: time.Now().Unix(), Node: req.Node})
	switch {
	case err != nil:
		return nil, err
	case r.Outcome != catalog.Done:
		return nil, errNoToken
	}
	c := certifyReply{Certificate: cert, Authority: ca.PEM()}
	return codec.Marshal(&c, joinVersion), nil
}
