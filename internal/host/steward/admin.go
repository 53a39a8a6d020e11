package steward

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Admin administers the cluster from any node. If a method returns nil, the change is in group 0's
// log and takes effect even if this node fails. Repeating a change is harmless, but each
// CreateGroup and JoinToken creates a new group or token.
//
// A node that has heard of an epoch which its catalog does not have yet is behind, and refuses with
// *epoch.BehindError, which is retryable. Other errors are *wire.Error.
//
// Most methods only record in the catalog what is wanted. The Steward on each node carries that out
// afterwards. These methods work in the same way (decideAndPropose):
//
//  1. A function, decide, looks at this node's copy of the catalog (a View). It returns a change,
//     or a refusal, or neither if there is nothing to do.
//  2. The change is proposed to group 0. The nodes and the placement of the groups are the
//     topology, which has a version. If the change depends on the topology that decide saw, it
//     carries that version in IfVersion.
//  3. If the topology has another version by then, group 0 refuses the change, and decide
//     runs again.
type Admin struct {
	s *Steward
	// seen is checked by each lookup of a keyspace's name.
	seen ops.Seen
}

// WithSeen returns an Admin for which seen.Name stands only for that tenant
// (server/keyspaces/DESIGN.md#confirmed-tenants).
func (a *Admin) WithSeen(seen ops.Seen) *Admin { return &Admin{s: a.s, seen: seen} }

// View returns this node's catalog.
func (a *Admin) View() *catalog.View { return a.s.cfg.Meta.View() }

// CatchUp brings this node's catalog up to date, as Meta.CatchUp does.
func (a *Admin) CatchUp(ctx context.Context) error { return a.s.cfg.Meta.CatchUp(ctx) }

// Admin returns an Admin for the cluster of s.
func (s *Steward) Admin() *Admin { return &Admin{s: s} }

// AddNode announces a node and its address before it joins.
func (a *Admin) AddNode(ctx context.Context, id wire.NodeID, addr string) error {
	if err := checkDialable(addr); err != nil {
		return err
	}
	decide := func(v *catalog.View) (catalog.Change, error) {
		err := cmp.Or(checkNotElsewhere(v, id, addr), checkCapacity(v, id), a.checkAddrFree(v, id, addr))
		return catalog.ListNode{ID: id, Addr: addr}, err
	}
	wasKnown := false
	err := a.decideAndProposeResult(ctx, decide, func(r catalog.Result) { wasKnown = r.Outcome == catalog.Unchanged })
	if err == nil && wasKnown {
		// ListNode leaves a known node as it is, and decide may not have seen it yet.
		return checkNotElsewhere(a.s.cfg.Meta.View(), id, addr)
	}
	return err
}

// checkNotElsewhere fails if the node id is a member with another address than addr.
func checkNotElsewhere(v *catalog.View, id wire.NodeID, addr string) error {
	if n, found := v.Topology.Find(id); found && n.State != catalog.NodeRemoved && n.Addr != addr {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Detail: fmt.Sprintf("node %d is known at %s: replace its address instead", id, n.Addr),
		}
	}
	return nil
}

// RemoveNode takes a node out of the cluster permanently; its id is never reused.  With Gently, the
// node is "leaving" until its replicas have moved away, which continues after the call returns.
func (a *Admin) RemoveNode(ctx context.Context, id wire.NodeID, how Removal) error {
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		n, err := findNode(v, id)
		switch {
		case err != nil:
			return nil, err
		case how == Force || n.State == catalog.NodeListed:
			// A listed node was only announced and has never started, so it needs no time to leave.
			return catalog.SetNodeState{
				ID:        id,
				State:     catalog.NodeRemoved,
				IfVersion: v.Topology.Version,
			}, nil
		case n.State == catalog.NodeRemoved:
			return nil, nil
		}

		// Refuse if a group would lose its majority. But do not refuse to repeat the removal of a
		// node that is already leaving, because that would wrongly suggest that the node stays.
		if err := placement.CanRemove(v, id, a.s.alive()); err != nil && n.State != catalog.NodeLeaving {
			return nil, &wire.Error{Code: wire.CodeUnsafe, Cause: err}
		}

		return catalog.SetNodeState{
			ID:        id,
			State:     catalog.NodeLeaving,
			IfVersion: v.Topology.Version,
		}, nil
	})
}

// Removal is how a node is removed.
type Removal uint8

// The ways to remove a node.
const (
	// Gently moves the node's replicas away first.
	Gently Removal = iota
	// Force removes the node immediately, without safety checks.
	Force
)

// DrainNode moves leaderships and replicas away from a node, which stays a member.
func (a *Admin) DrainNode(ctx context.Context, id wire.NodeID) error {
	return a.setState(ctx, id, catalog.NodeDraining, Force)
}

// DrainNodeIfSafe is like DrainNode, but fails with CodeUnsafe if too few other nodes are up to
// take the replicas.
func (a *Admin) DrainNodeIfSafe(ctx context.Context, id wire.NodeID) error {
	return a.setState(ctx, id, catalog.NodeDraining, Gently)
}

// UndrainNode lets a node that was drained, or is leaving, take replicas again.
func (a *Admin) UndrainNode(ctx context.Context, id wire.NodeID) error {
	return a.setState(ctx, id, catalog.NodeActive, Gently)
}

// setState drains or undrains a node. The change names the topology that was checked, so of two
// drains at once the second is checked again.
func (a *Admin) setState(ctx context.Context, id wire.NodeID, state catalog.NodeState, how Removal) error {
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		err := checkStateChange(v, id, state)
		if err == nil && state == catalog.NodeDraining && how != Force {
			err = checkOthersTakeReplicas(v, id, a.s.alive())
		}
		return catalog.SetNodeState{ID: id, State: state, IfVersion: v.Topology.Version}, err
	})
}

// checkOthersTakeReplicas fails if a drain of node id would leave a data group with more wanted
// voters than there are active nodes that are up.
func checkOthersTakeReplicas(v *catalog.View, id wire.NodeID, alive func(wire.NodeID) bool) error {
	if n, _ := v.Topology.Find(id); n.State != catalog.NodeActive {
		return nil // The drain changes nothing.
	}
	up := 0
	// A group that has yet to move off an earlier drained node may need node id to go to.
	departing := []wire.NodeID{id}
	for _, n := range v.Topology.Nodes {
		switch {
		case n.State == catalog.NodeDraining || n.State == catalog.NodeLeaving:
			departing = append(departing, n.ID)
		case n.State == catalog.NodeActive && n.ID != id && alive(n.ID):
			up++
		}
	}

	departs := func(n wire.NodeID) bool { return slices.Contains(departing, n) }
	short, wanted := 0, 0
	for g := range v.Live() {
		if g.ID != wire.MetadataGroup && len(g.Voters) > up && slices.ContainsFunc(g.Voters, departs) {
			short++
			wanted = max(wanted, len(g.Voters))
		}
	}
	if short == 0 {
		return nil
	}
	return &wire.Error{Code: wire.CodeUnsafe, Detail: fmt.Sprintf(
		"draining node %d would leave %d of the groups with %d of %d replicas: "+
			"let another node join or return first, or accept it with --force",
		id, short, up, wanted)}
}

// checkStateChange returns an error if node id cannot be drained or undrained, as state asks.
func checkStateChange(v *catalog.View, id wire.NodeID, state catalog.NodeState) error {
	n, err := findNode(v, id)
	if err != nil {
		return err
	}
	if n.State == catalog.NodeListed {
		return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf("node %d has never started", id)}
	}
	if state != catalog.NodeDraining {
		return nil
	}

	if n.State == catalog.NodeLeaving {
		return &wire.Error{
			Code: wire.CodeConflict,
			Detail: fmt.Sprintf("node %d is being removed, which already moves its replicas away: "+
				"undo the removal first if it is to stay", id),
		}
	}
	othersActive := slices.ContainsFunc(v.Topology.Nodes, func(n catalog.Node) bool {
		return n.ID != id && n.State == catalog.NodeActive
	})
	if !othersActive {
		return &wire.Error{Code: wire.CodeUnsafe, Detail: "no other node could take its replicas: add a node first"}
	}
	return nil
}

// MoveNode changes the address at which a node is dialled.
func (a *Admin) MoveNode(ctx context.Context, id wire.NodeID, addr string) error {
	if err := checkDialable(addr); err != nil {
		return err
	}
	return a.decideAndPropose(ctx, func(v *catalog.View) (catalog.Change, error) {
		return catalog.MoveNode{ID: id, Addr: addr}, a.checkAddrFree(v, id, addr)
	})
}

// checkAddrFree fails if a node other than id is running at addr. The address of a node that is
// down counts as free, so that the node which replaces it can use that address.
func (a *Admin) checkAddrFree(v *catalog.View, id wire.NodeID, addr string) error {
	alive := a.s.alive()
	for _, n := range v.Topology.Nodes {
		if n.ID != id && n.Addr == addr && n.State != catalog.NodeRemoved && alive(n.ID) {
			return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf("node %d is running at %s", n.ID, addr)}
		}
	}
	return nil
}

// PlaceGroup sets the wanted voters and learners of a group.
func (a *Admin) PlaceGroup(ctx context.Context, id wire.GroupID, voters, learners []wire.NodeID, version uint64) error {
	decide := func(v *catalog.View) (catalog.Change, error) {
		if version != 0 && version != v.Topology.Version {
			return nil, &wire.Error{
				Code:   wire.CodeConflict,
				Group:  id,
				Detail: fmt.Sprintf("the topology has version %d", v.Topology.Version),
			}
		}

		return placementChange(v, id, voters, learners)
	}
	return a.decideAndPropose(ctx, decide)
}

// placementChange returns the change that gives group id these voters and learners, or a refusal.
func placementChange(v *catalog.View, id wire.GroupID, voters, learners []wire.NodeID) (catalog.Change, error) {
	g, found := v.FindGroup(id)
	if !found || g.Deleted {
		return nil, &wire.Error{
			Code:   wire.CodeUnknownGroup,
			Group:  id,
			Detail: "the cluster has no such group",
		}
	}

	// Settings are the group's settings. A ReadReplicas of 0 prescribes no number of learners.
	if n := g.Settings.ReadReplicas; n > 0 && len(learners) != int(n) {
		return nil, &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: fmt.Sprintf("its setting read-replicas asks for %d learners", n),
		}
	}

	// g.Leader is the preferred leader. Keep that preference only if the node stays a voter.
	leader := g.Leader
	if !slices.Contains(voters, leader) {
		leader = wire.NoNode
	}

	return catalog.PlaceGroup{
		ID:        id,
		Voters:    voters,
		Learners:  learners,
		Leader:    leader,
		IfVersion: v.Topology.Version,
	}, nil
}

// TransferLeader hands a group's leadership to another voter.
func (a *Admin) TransferLeader(ctx context.Context, id wire.GroupID, to wire.NodeID) error {
	// First record the preference in the catalog, so that no steward moves the leadership back.
	// Record nothing for group 0, which has no preferred leader, or if the preference is there
	// already. Record nothing for an invalid request either, which the transfer below refuses.
	recorded := false
	err := a.decideAndProposeResult(ctx, func(v *catalog.View) (catalog.Change, error) {
		g, found := v.FindGroup(id)
		if !found || id == wire.MetadataGroup || g.Leader == to || !slices.Contains(g.Voters, to) {
			return nil, nil
		}
		return catalog.PlaceGroup{
			ID:        id,
			Voters:    g.Voters,
			Learners:  g.Learners,
			Leader:    to,
			IfVersion: v.Topology.Version,
		}, nil
	}, func(catalog.Result) { recorded = true })
	if err != nil {
		return err
	}

	err = a.transfer(ctx, id, to)
	if err != nil && recorded {
		return &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  id,
			Cause:  err,
			Detail: fmt.Sprintf("node %d is preferred now and may still take over", to),
		}
	}
	return err
}

// transfer asks the engine to hand over leadership. While the group's leader is changing, it
// retries for up to the peer timeout (Config.Silence). Such a change is to be expected: the leader
// may have begun this very hand-over as soon as it saw the new preference in the catalog.
func (a *Admin) transfer(ctx context.Context, id wire.GroupID, to wire.NodeID) error {
	var waited time.Duration
	for delay := time.Millisecond; ; delay *= 2 {
		err := a.s.cfg.Engine.Transfer(ctx, id, to)
		refusal, refused := errors.AsType[*wire.Error](err)
		changing := refused && (refusal.Code == wire.CodeNoLeader || refusal.Code == wire.CodeNotLeader)
		waited += delay
		if !changing || waited > a.s.cfg.Silence || syncutil.Sleep(ctx, delay) != nil {
			return err
		}
	}
}

// JoinToken returns a secret that lets one node without a certificate join within ten minutes.
func (a *Admin) JoinToken(ctx context.Context) (string, error) {
	ca, err := a.s.cfg.Authority()
	if err != nil {
		return "", errors.Join(errNoCA, err)
	}

	token, err := pki.NewJoinToken(a.s.cfg.TLS.Current())
	if err != nil {
		return "", &wire.Error{Code: wire.CodeInternal, Cause: err}
	}
	if !token.Names(ca.Certificate) { // the token would make the joiner trust a CA other than ca
		return "", &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: "this node's certificate is not signed by the key kept beside it: renew it with 'flotilla cert node' first",
		}
	}

	now := time.Now()
	put := catalog.PutToken{Hash: token.Hash(), Expires: now.Add(tokenTTL).Unix(), Now: now.Unix()}
	err = a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) { return put, nil })
	return token.Text(), err
}

// decideAndPropose proposes the change that decide derives from the catalog. If the catalog changed
// meanwhile, it calls decide again. A nil change with a nil error is a success.
func (a *Admin) decideAndPropose(ctx context.Context, decide func(*catalog.View) (catalog.Change, error)) error {
	return a.decideAndProposeResult(ctx, decide, func(catalog.Result) {})
}

// decideAndProposeResult is like decideAndPropose. If a change was proposed and not refused, it
// also calls use with the result.
func (a *Admin) decideAndProposeResult(
	ctx context.Context,
	decide func(*catalog.View) (catalog.Change, error),
	use func(catalog.Result),
) error {
	if err := a.CheckMinLevel(ctx); err != nil {
		return err
	}
	return a.decideAndProposeAtAnyLevel(ctx, decide, use)
}

// decideAndProposeAtAnyLevel is decideAndProposeResult, but also works below the minimum serving
// level.
func (a *Admin) decideAndProposeAtAnyLevel(
	ctx context.Context,
	decide func(*catalog.View) (catalog.Change, error),
	use func(catalog.Result),
) error {
	if err := a.s.cfg.Administrable(); err != nil {
		return err
	}
	var result catalog.Result
	// While replicas move, their groups report their new members to the catalog. Each report
	// changes the topology's version and can make an attempt fail, so allow one more attempt
	// per group.
	for range maxAttempts + len(a.s.cfg.Meta.View().Groups) {
		change, err := a.decideCurrent(ctx, decide)
		if err != nil || change == nil {
			return err
		}
		result, err = a.s.propose(ctx, change)
		if err != nil {
			return err
		}
		if result.Outcome != catalog.RefusedVersion {
			break
		}
	}

	if result.Outcome.Refused() {
		return &wire.Error{Code: wire.CodeConflict, Detail: result.Outcome.String()}
	}
	use(result)
	a.s.Wake()
	return nil
}

// decideCurrent calls decide on this node's catalog, which may be stale. That is safe for a change,
// because group 0 checks it when it is applied. But nothing checks a refusal or "nothing to do", so
// in those cases decideCurrent catches up with group 0 and calls decide again.
func (a *Admin) decideCurrent(
	ctx context.Context,
	decide func(*catalog.View) (catalog.Change, error),
) (catalog.Change, error) {
	change, err := decide(a.s.cfg.Meta.View())
	if err == nil && change != nil {
		return change, err
	}

	ctx, cancel := context.WithTimeout(ctx, catchUpPeerTimeouts*a.s.cfg.Silence)
	defer cancel()
	catchUpErr := a.s.cfg.Meta.CatchUp(ctx)
	change, err = decide(a.s.cfg.Meta.View())
	// If catching up failed, a refusal by decide may rest on a stale catalog, so return the failure
	// instead. There are two exceptions, for the case that group 0 has no majority:
	//   - "Nothing to do" is returned as it is, so that a leadership can still be transferred.
	//   - A refusal with CodeUnsafe is returned, because it tells the operator more than a
	//     timeout would.
	if catchUpErr != nil && err != nil && wire.CodeOf(err) != wire.CodeUnsafe {
		return nil, &wire.Error{
			Code:   wire.CodeOf(catchUpErr),
			Cause:  catchUpErr,
			Detail: fmt.Sprintf("this node may be behind and cannot confirm its refusal (%v)", err),
		}
	}

	// If catching up failed, any error that gets here has CodeUnsafe. Add advice to it if group 0
	// has no leader.
	unsafe, ok := errors.AsType[*wire.Error](err)
	if ok && wire.CodeOf(catchUpErr) == wire.CodeNoLeader && unsafe.Cause != nil {
		unsafe.Cause = fmt.Errorf("%w; if most voters of group 0 are gone for good, use `flotilla cluster recover`",
			unsafe.Cause)
	}
	return change, err
}

// findNode returns node id, or an error that says that there is none.
func findNode(v *catalog.View, id wire.NodeID) (catalog.Node, error) {
	n, found := v.Topology.Find(id)
	if !found {
		return n, &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf("the cluster has no node %d", id)}
	}
	return n, nil
}

// alive returns a predicate that holds for this node and its connected peers.
func (s *Steward) alive() func(wire.NodeID) bool {
	peers := s.cfg.Peers()
	return func(n wire.NodeID) bool {
		_, connected := peers[n]
		return connected || n == s.cfg.Self
	}
}
