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

// replace admits a new disk for a node that has lost its log of group 0. The node asks for this
// itself, so it may still be connected. All its replicas are discarded, so every group needs a
// quorum without it. That is checked twice: here against the connected nodes, and by group 0
// against the lost replicas when it applies the command.
func (s *Steward) replace(ctx context.Context, from wire.NodeID, req *replaceRequest) ([]byte, error) {
	view := s.cfg.Meta.View()
	n, known := view.Topology.Find(req.Node)
	wellFormed := from != wire.NoNode && req.Node == from && req.Node != s.cfg.Self && req.Generation != 0
	registered := known && n.Generation != 0
	if !wellFormed || !registered {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("node %d cannot be replaced as node %d here", from, req.Node),
		}
	}
	if view.Bars(req.Version) {
		return nil, errNeedsUpgrade
	}

	reply := codec.Marshal(&replaceReply{n.Addr}, joinVersion)
	// The new disk has been admitted already, by an earlier attempt.
	if n.Generation == req.Generation {
		return reply, nil
	}
	// If the addresses differ, the node has moved, and the request may come from the directory that
	// it left behind. Make sure that the registered directory is not running.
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

// canReplace is placement.CanReplace, but also counts the damaged and refusing replicas that node
// self knows of and that are not in the catalog yet.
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
		// Only a leader or a replica without one knows who refuses now. A follower does not learn
		// when a refusal has ended.
		knowsRefusals := !r.Out && (r.Leads || r.Leaderless)
		serves := func(x wire.NodeID) bool {
			brokenHere := x == self && (r.Damaged || r.Stateless)
			refuses := knowsRefusals && slices.Contains(r.Refusing, x)
			return alive(x) && !brokenHere && !refuses
		}
		if here && !slices.Contains(g.Lost, n) && !v.DecidesWithout(g, n, serves) {
			endangered = append(endangered, g.ID)
		}
	}

	if len(endangered) > 0 {
		return &placement.QuorumError{Node: n, Groups: endangered}
	}
	return nil
}

// Replace asks the members in view to admit j.Generation in place of the damaged directory dir. It
// then marks dir, so that the next start empties it and joins. Nothing changes before the cluster
// has agreed, and the call is safe to repeat. A running node sets j.Ask, because its transport owns
// the socket.
func (j *Joiner) Replace(ctx context.Context, tls *pki.Source, view *catalog.View, dir string) error {
	self, _ := view.Topology.Find(view.Identity.NodeID)
	j.Addr, j.Members = self.Addr, nil
	if j.Ask == nil {
		j.askAs(tls)
	}

	for _, n := range view.Topology.Nodes {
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

// withAddressOf returns view with this node's address replaced by the registered address in reply,
// if reply is a valid replaceReply. With a view from before a move, the node would join under its
// old address.
func withAddressOf(reply []byte, view *catalog.View) *catalog.View {
	var answer replaceReply
	if codec.Unmarshal(reply, &answer, joinVersion) != nil || dialable(answer.Addr) != nil {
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
