package steward

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/host/bootstrap"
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
// it here, against the voters that say that their replicas are in service. Group 0 checks it when
// it applies the command, against the replicas that the catalog lists as lost.
//
// A refusal with CodeOverloaded is one that may pass, so that the request is worth repeating. A
// node that is not connected is listed as waiting meanwhile (waiting.go), and only such a
// node's wait for a fragile group ends (fragile.go).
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

	admission := catalog.AdmitNode{
		ID:         req.Node,
		Generation: req.Generation,
		Old:        n.Generation,
		Addr:       n.Addr,
		HTTP:       n.HTTP,
		Version:    req.Version,
	}
	unconfirmed := s.askVoters(ctx, view, req.Node)
	command, err := s.replacementCommand(view, admission, func(v *catalog.View) error {
		return canReplace(v, req.Node, s.cfg.Self, s.alive(), s.cfg.Engine.Replica, unconfirmed)
	})
	if err == nil {
		err = s.confirmQuorum(ctx)
	}
	if err != nil {
		s.noteWaiting(admission)
		return nil, &wire.Error{Code: wire.CodeOverloaded, Cause: err, Detail: err.Error()}
	}
	r, err := s.propose(ctx, command)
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

// replicaID names the replica that one node has of one group.
type replicaID struct {
	node  wire.NodeID
	group wire.GroupID
}

// isReplicaGone reports whether member n's replica of g went with an earlier disk, or was deleted.
// Being in g.Lost is not enough. A replica that was reported as damaged is in that list too, but
// stays on the disk, and so in g.Left, until the group has removed it. If the group has no majority
// to do that, the replica may have the last copy of acknowledged writes.
func isReplicaGone(g *catalog.Group, n wire.NodeID) bool {
	return slices.Contains(g.Lost, n) && g.LeftAt(n) == 0
}

// askVoters asks the other voters of each group that has a voter's replica on n's disk whether
// their replicas are in service. It returns the replicas for which that was not confirmed in time,
// each with the error of its call.
//
// The catalog cannot tell, because it lists neither a replica that waits for a peer's state nor
// damage that is not reported yet. Nor is it enough that the members with a replica refuse, because
// n goes on asking until one member agrees.
func (s *Steward) askVoters(ctx context.Context, v *catalog.View, n wire.NodeID) map[replicaID]error {
	engine, canAsk := s.cfg.Engine.(ReplicaAsker)
	if !canAsk {
		return nil
	}
	groupsOf := map[wire.NodeID][]wire.GroupID{}
	for g := range v.Live() {
		if !g.Members.IsVoter(n) || isReplicaGone(g, n) {
			continue
		}
		for _, x := range g.Members.AllVoters() {
			if x != n {
				groupsOf[x] = append(groupsOf[x], g.ID)
			}
		}
	}

	ctx, cancel := context.WithTimeout(ctx, askVotersTimeout)
	defer cancel()
	unconfirmed := map[replicaID]error{}
	var mu sync.Mutex
	ask := func(voter wire.NodeID, id wire.GroupID) {
		err := engine.ServesAt(ctx, voter, id)
		if err == nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		unconfirmed[replicaID{voter, id}] = err
	}
	// Each voter has batches of its own, so that a silent one does not use up the others' time.
	var voters sync.WaitGroup
	for voter, groups := range groupsOf {
		voters.Go(func() {
			for batch := range slices.Chunk(groups, maxAsking) {
				var calls sync.WaitGroup
				for _, id := range batch {
					calls.Go(func() { ask(voter, id) })
				}
				calls.Wait()
			}
		})
	}
	voters.Wait()
	return unconfirmed
}

// canReplace returns an error if some group would lack a quorum without the replicas of node n. It
// is placement.CanReplace, but also uses what the node self knows beyond the catalog: which
// replicas are unconfirmed (askVoters), which of its own are damaged or lack their state, and which
// peers answer that they do not serve a group (Refusing). It also checks the groups in which n's
// replica is listed as lost but is still on the disk (isReplicaGone).
func canReplace(
	v *catalog.View,
	n, self wire.NodeID,
	alive func(wire.NodeID) bool,
	replica func(wire.GroupID) (Replica, bool),
	unconfirmed map[replicaID]error,
) error {
	if err := placement.CanReplace(v, n, alive); err != nil {
		return err
	}
	var endangered []wire.GroupID
	for g := range v.Live() {
		r, here := replica(g.ID)
		if !here {
			r = Replica{} // which rules out no voter
		}
		// r.Refusing lists the peers that have answered that they do not serve the group. Trust it
		// only if the local replica is in service (not Out), and leads or has no leader. A follower
		// of a leader does not talk to the other peers, and so does not learn when a refusal
		// has ended.
		knowsRefusals := !r.Out && (r.Leads || r.Leaderless)
		serves := func(x wire.NodeID) bool {
			brokenHere := x == self && (r.Damaged || r.Stateless)
			refuses := knowsRefusals && slices.Contains(r.Refusing, x)
			return alive(x) && !brokenHere && !refuses && unconfirmed[replicaID{x, g.ID}] == nil
		}
		// The group is endangered if the replicas that serve are no quorum without n. If n's
		// replica is gone already, replacing n takes nothing more from the group.
		if !isReplicaGone(g, n) && !v.DecidesWithout(g, n, serves) {
			endangered = append(endangered, g.ID)
		}
	}

	if len(endangered) > 0 {
		return withVoterError(v, &placement.QuorumError{Node: n, Groups: endangered}, unconfirmed)
	}
	return nil
}

// withVoterError adds to refusal the error of the first unconfirmed replica of its groups, if there
// is one. The refusal's own advice is to wait, which does not help if a state machine has failed.
func withVoterError(v *catalog.View, refusal *placement.QuorumError, unconfirmed map[replicaID]error) error {
	for _, id := range refusal.Groups {
		g, _ := v.FindGroup(id)
		for _, x := range g.Members.AllVoters() {
			err := unconfirmed[replicaID{x, id}]
			if err != nil {
				return fmt.Errorf("%w (node %d, group %d: %v)", refusal, x, id, err)
			}
		}
	}
	return refusal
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
		err = bootstrap.MarkSuperseded(dir, view)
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
