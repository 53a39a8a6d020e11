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
func (s *Steward) replace(ctx context.Context, from wire.NodeID, q *replaceRequest) ([]byte, error) {
	view := s.cfg.Meta.View()
	n, known := view.Topology.Find(q.Node)
	if from == wire.NoNode ||
		q.Node != from ||
		q.Node == s.cfg.Self ||
		q.Generation == 0 ||
		!known ||
		n.Generation == 0 {
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("node %d cannot be replaced as node %d here", from, q.Node),
		}
	}
	if view.Bars(q.Version) {
		return nil, errNeedsUpgrade
	}

	done := codec.Marshal(&replaceReply{n.Addr}, joinVersion)
	if n.Generation == q.Generation {
		return done, nil
	}
	if q.Addr != n.Addr { // the node has moved, and this may be the directory that it left behind
		if err := s.awaitDisconnected(ctx, n.ID, n.Generation); err != nil {
			return nil, err
		}
	}

	if err := canReplace(view, q.Node, s.cfg.Self, s.alive(), s.cfg.Engine.Replica); err != nil {
		return nil, &wire.Error{Code: wire.CodeOverloaded, Cause: err, Detail: err.Error()}
	}
	r, err := s.propose(ctx, catalog.ReplaceNode{AdmitNode: catalog.AdmitNode{
		ID:         q.Node,
		Generation: q.Generation,
		Old:        n.Generation,
		Addr:       n.Addr,
		HTTP:       n.HTTP,
		Version:    q.Version,
	}})
	switch {
	case err != nil:
		return nil, err
	case r.Outcome == catalog.RefusedRemoved:
		return nil, &wire.Error{
			Code:   wire.CodeUnsafe,
			Detail: fmt.Sprintf("node %d was removed from the cluster", q.Node),
		}
	case r.Outcome.Refused():
		return nil, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: fmt.Sprintf("node %d cannot be replaced now: %s", q.Node, r.Outcome),
		}
	}
	return done, nil
}

// canReplace is placement.CanReplace, and also counts the damage that node self knows of and the
// catalog does not yet.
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
		// a follower does not learn when a refusal has ended
		asks := !r.Out && (r.Leads || r.Leaderless)
		serves := func(x wire.NodeID) bool {
			return alive(x) && (x != self || !r.Damaged && !r.Stateless) && (!asks || !slices.Contains(r.Refusing, x))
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

	q := replaceRequest{Node: self.ID, Generation: j.Generation, Addr: j.Addr, Version: j.Version}
	err := j.try(ctx, func(addr string) error {
		reply, err := j.Ask(ctx, addr, q.append(nil))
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

// withAddressOf returns view with the node's registered address from the reply to a replace, if the
// reply has one. A view from before a move would have the node join under its old address.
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
