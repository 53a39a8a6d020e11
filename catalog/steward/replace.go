package steward

import (
	"context"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/placement"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// replace handles the request of node from to start over with an empty data directory, because it
// has lost its log of group 0. The node keeps its id. The catalog identifies each node's data
// directory by a number, its generation. So replace proposes to group 0 that the node's registered
// generation be replaced by the new one in req.
//
// The node asks for this itself (Joiner.Replace), so it may still be connected. All its replicas
// are discarded, so every group needs a quorum without it. That is checked twice. canReplace checks
// it here, against the nodes that are connected. Group 0 checks it when it applies the command,
// against the replicas that the catalog lists as lost.
//
// A refusal with CodeOverloaded is one that may pass, so that the request is worth repeating.
func (s *Steward) replace(ctx context.Context, from wire.NodeID, req *replaceRequest) ([]byte, error) {
	view := s.cfg.Meta.View()
	n, known := view.Topology.Find(req.Node)
	// A node may ask only for its own replacement, and must ask another node. A generation of 0
	// means none.
	wellFormed := from != wire.NoNode && req.Node == from && req.Node != s.cfg.Self && req.Generation != 0
	registered := known && n.Generation != 0
	if !wellFormed || !registered {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("node %d cannot be replaced as node %d here", from, req.Node),
		}
	}
	// Refuse a node whose version is too old for the cluster.
	if err := checkJoinerVersion(view, req.Version); err != nil {
		return nil, err
	}

	reply := codec.Marshal(&replaceReply{n.Addr}, joinVersion)
	// The new disk has been admitted already, by an earlier attempt.
	if n.Generation == req.Generation {
		return reply, nil
	}
	// If the addresses differ, the node has moved, and the request may come from a process on the
	// old directory that it left behind. The node must not be replaced if it is running well
	// elsewhere, so wait until the registered generation is not connected.
	if req.Addr != n.Addr {
		if err := s.awaitDisconnected(ctx, n.ID, n.Generation); err != nil {
			return nil, err
		}
	}

	if err := canReplace(view, req.Node, s.cfg.Self, s.alive(), s.cfg.Engine.Replica); err != nil {
		return nil, &wire.Error{Code: wire.CodeOverloaded, Cause: err, Detail: err.Error()}
	}
	r, err := s.propose(ctx, catalog.ReplaceNode{AdmitNode: catalog.AdmitNode{
		ID:         req.Node,
		Generation: req.Generation,
		Old:        n.Generation,
		Addr:       n.Addr,
		HTTP:       n.HTTP,
		Version:    req.Version,
	}})
	switch {
	case err != nil:
		return nil, err
	case r.Outcome == catalog.RefusedRemoved:
		return nil, &wire.Error{
			Code:   wire.CodeUnsafe,
			Detail: fmt.Sprintf("node %d was removed from the cluster", req.Node),
		}
	case r.Outcome.Refused():
		return nil, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: fmt.Sprintf("node %d cannot be replaced now: %s", req.Node, r.Outcome),
		}
	}
	return reply, nil
}

// canReplace returns an error if some group would lack a quorum without the replicas of node n. It
// is placement.CanReplace, but also uses what the node self knows beyond the catalog: which of its
// own replicas are damaged or lack their state, and which peers answer that they do not serve a
// group (Refusing).
func canReplace(
	v *catalog.View,
	n, self wire.NodeID,
	alive func(wire.NodeID) bool,
	replica func(wire.GroupID) (Replica, bool),
) error {
	if err := placement.CanReplace(v, n, alive); err != nil {
		return err
	}
	var endangered []wire.GroupID
	for g := range v.Live() {
		r, here := replica(g.ID)
		// r.Refusing lists the peers that have answered that they do not serve the group. Trust it
		// only if the local replica is in service (not Out), and leads or has no leader. A follower
		// of a leader does not talk to the other peers, and so does not learn when a refusal
		// has ended.
		knowsRefusals := !r.Out && (r.Leads || r.Leaderless)
		serves := func(x wire.NodeID) bool {
			brokenHere := x == self && (r.Damaged || r.Stateless)
			refuses := knowsRefusals && slices.Contains(r.Refusing, x)
			return alive(x) && !brokenHere && !refuses
		}
		// The group is endangered if the replicas that serve are no quorum without n. Only a group
		// with a replica here can be judged. If n's replica is lost already, replacing n takes
		// nothing more from the group.
		if here && !slices.Contains(g.Lost, n) && !v.DecidesWithout(g, n, serves) {
			endangered = append(endangered, g.ID)
		}
	}

	if len(endangered) > 0 {
		return &placement.QuorumError{Node: n, Groups: endangered}
	}
	return nil
}

// Replace is the asking side of a replacement. It asks the members in view to admit a new data
// directory, with the generation j.Generation, in place of the damaged directory dir. It then marks
// dir, so that the next start empties it and joins. Nothing changes before the cluster has agreed,
// and the call is safe to repeat.
//
// If j.Ask is nil, Replace sends its requests over a connection of its own. A node that is running
// must set j.Ask, because its transport owns the socket.
func (j *Joiner) Replace(ctx context.Context, tls *pki.Source, view *catalog.View, dir string) error {
	self, _ := view.Topology.Find(view.Identity.NodeID)
	j.Addr, j.Members = self.Addr, nil
	if j.Ask == nil {
		j.askWithCertificate(tls)
	}

	for _, n := range view.Topology.Nodes {
		// Ask all other nodes, except those that were removed or have never registered (Listed).
		if n.ID != self.ID && n.State != catalog.NodeRemoved && n.State != catalog.NodeListed {
			j.Members = append(j.Members, n.Addr)
		}
	}
	if len(j.Members) == 0 {
		return fmt.Errorf("replace the disk of node %d: there is no other node to take its data from", self.ID)
	}

	req := replaceRequest{Node: self.ID, Generation: j.Generation, Addr: j.Addr, Version: j.Version}
	err := j.try(ctx, func(addr string) error {
		reply, err := j.Ask(ctx, addr, req.append(nil))
		view = withAddressOf(reply, view)
		return err
	})
	if err == nil {
		err = birth.MarkSuperseded(dir, view)
	}
	if err != nil {
		return fmt.Errorf("replace the disk of node %d: %w", self.ID, err)
	}
	return nil
}

// withAddressOf returns view with this node's address replaced by the one in reply, which is the
// address that the cluster has registered. If reply is not a valid replaceReply, it returns view
// unchanged. The node's own view may be from before it has moved, and would make it join under its
// old address.
func withAddressOf(reply []byte, view *catalog.View) *catalog.View {
	var answer replaceReply
	if codec.Unmarshal(reply, &answer, joinVersion) != nil || checkDialable(answer.Addr) != nil {
		return view
	}
	moved := *view
	moved.Topology.Nodes = slices.Clone(view.Topology.Nodes)
	for i := range moved.Topology.Nodes {
		if n := &moved.Topology.Nodes[i]; n.ID == view.Identity.NodeID {
			n.Addr = answer.Addr
		}
	}
	return &moved
}
