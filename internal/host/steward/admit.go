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
// named in the joiner's certificate. It is NoNode for a joiner without a certificate, which may
// only ask for a certificate. A join is safe to repeat. Errors are *wire.Error, and a retryable
// error may be retried at any member.
//
// A join has these steps:
//  1. A joiner without a certificate trades a join token for a certificate (certify).
//  2. The member that receives the request registers the joiner in the catalog (admit). It also
//     registers the joiner's generation, the number that identifies its data directory.
//  3. The leader of group 0 adds the node to that group, and reports the new membership to the
//     catalog.
//  4. The joiner gets a copy of the catalog, from which its own replica of group 0 starts
//     (Welcome).
//
// Throughout, s.cfg.Meta.View returns this node's current copy of the catalog.
func (s *Steward) HandleJoin(ctx context.Context, from wire.NodeID, request []byte) ([]byte, error) {
	req, err := readRequest(request)
	if err != nil {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Cause:  err,
			Detail: "join: " + err.Error(),
		}
	}

	// Administrable fails if this node knows of a newer epoch than it has applied. Its catalog may
	// then be outdated, so it must not admit anybody.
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
	if err := s.checkJoiner(from, req); err != nil {
		return nil, err
	}
	// Refuse a joiner that cannot host the cluster's keyspaces.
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

// checkJoiner returns an error if the node from may not make the request req.
func (s *Steward) checkJoiner(from wire.NodeID, req *admitRequest) error {
	// The joiner must have a certificate for the id that it asks for. That id must not be this
	// node's, and the joiner must name its data directory.
	if from == wire.NoNode || req.Node != from || req.Node == s.cfg.Self || req.Generation == 0 {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("node %d cannot join as node %d here", from, req.Node),
		}
	}
	// Refuse an address that the other nodes could not connect to.
	if err := checkDialable(req.Addr); err != nil {
		return err
	}
	return checkJoinerVersion(s.cfg.Meta.View(), req.Version)
}

// admit registers req.Generation in the catalog as the data directory of req.Node. If another
// directory is registered, admit replaces it, unless a process is still connected from there, or
// the cluster may need it (waiting.go). It tries again if yet another directory of the node was
// admitted in the meantime.
func (s *Steward) admit(ctx context.Context, req *admitRequest) error {
	for range maxAttempts {
		c, err := Admission(s.cfg.Meta.View(), req.Node, req.Generation, req.Addr, req.Version)
		if err != nil {
			return err
		}
		// c.Old is the generation that is registered for the node, or 0 for a new node. If it
		// differs from the joiner's generation, make sure that no process still runs from the old
		// directory.
		if c.Old != c.Generation {
			if err := s.awaitDisconnected(ctx, c.ID, c.Old); err != nil {
				return err
			}
		}
		r, err := s.proposeAdmission(ctx, c)
		if err != nil {
			return err
		}
		if done, err := Admitted(req.Node, r.Outcome); done || err != nil {
			return err
		}
	}
	return &wire.Error{
		Code:   wire.CodeOverloaded,
		Detail: fmt.Sprintf("several data directories are trying to join as node %d", req.Node),
	}
}

// proposeAdmission proposes c, or tells its node to wait if the cluster may need the directory that
// c would replace.
func (s *Steward) proposeAdmission(ctx context.Context, c catalog.AdmitNode) (catalog.Result, error) {
	if !isReturning(s.cfg.Meta.View(), c) {
		return s.propose(ctx, c)
	}
	if err := s.confirmQuorum(ctx); err != nil {
		return catalog.Result{}, s.tellToWait(c, err)
	}
	command, err := s.replacementCommand(s.cfg.Meta.View(), c, func(v *catalog.View) error {
		if c.Old == c.Generation {
			return nil // The node repeats a request that was granted.
		}
		return checkMajorities(v, c.ID)
	})
	if err != nil {
		return catalog.Result{}, s.tellToWait(c, err)
	}

	// The command counts again when it is applied, so two admissions cannot pass on one count.
	r, err := s.propose(ctx, command)
	if err == nil && r.Outcome == catalog.RefusedQuorum {
		err = s.tellToWait(c, noMajorityError(s.cfg.Meta.View(), wire.GroupID(r.Value)))
	}
	return r, err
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
	case outcome == catalog.RefusedVersion: // the cluster has begun to require a newer version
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

// Welcome returns the encoded reply to an admitted node. The reply has the catalog and the base,
// the position at which the node begins its log of group 0. baseOf computes the base for a view
// (see Config.Base).
//
// Welcome returns nil unless view has generation as the node's data directory, view lists the node
// as a member of group 0, and baseOf succeeds. After nil, the caller tries again with a newer view.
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
	// Refuse an invalid id, and the id of a node that already has a registered data directory.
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
