package recovery

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// A recovery takes one source for a group, and passes over all other replicas that may have
// something which that source lacks. This file has the nodes set those aside before it acts
// (DESIGN.md#passed-over-replicas). If a node cannot, the group is left as it is.
//
// The command first names all its groups in one request, so that each node makes one folder. Each
// step that destroys something then asks again for its own groups, which normally changes nothing.
// So no data depends on the command.

// keepOrder tells a node what becomes of its replicas.
type keepOrder struct{ Replicas []passedover.Replica }

// keepReply has the groups whose replicas the node could not set aside, and the reason.
type keepReply struct {
	Failed []wire.GroupID
	Why    string
	// OwnFiles says that the only reason is passedover.ErrOwnFiles.
	OwnFiles bool
}

// keepService is the call that has a node set replicas aside.
var keepService = peerrpc.NewService(
	"flotilla.recovery.keep", peerrpc.Record[keepOrder](&codec), peerrpc.Record[keepReply](&codec),
)

// keep carries out o. It needs no check for lateness, because it destroys nothing.
func (s *Survivor) keep(ctx context.Context, _ wire.NodeID, o keepOrder) (reply keepReply, _ error) {
	if s.Keeper == nil {
		return reply, nil
	}
	out, err := s.Keeper.Keep(ctx, o.Replicas)
	if err != nil {
		return reply, refusal("%v", err)
	}
	if out.Folder != "" {
		s.Kept(out.Folder, len(out.Kept))
	}
	if out.Err != nil {
		reply = keepReply{out.Failed, out.Err.Error(), errors.Is(out.Err, passedover.ErrOwnFiles)}
	}
	return reply, nil
}

// passing is a group that a recovery is about to act on, with the nodes' reports on it.
type passing struct {
	group   catalog.Group
	answers map[wire.NodeID]ReplicaReport
	// source is the node whose replica the group goes on from, or NoNode if it does not go on.
	source wire.NodeID
}

// fateAt returns what the recovery does to the replica of node n.
func (p *passing) fateAt(n wire.NodeID) passedover.Fate {
	a, source := p.answers[n], p.answers[p.source].Report
	switch {
	case p.source == wire.NoNode, slices.Contains(p.group.Lost, n):
		return passedover.Ends
	case !a.HasReplica || source.hasEntry(a.Report.Last, a.Report.LastTerm):
		return passedover.Continues
	case a.HasLeft:
		return passedover.Ends
	}
	return passedover.Overwritten
}

// hasEntry reports whether r's log has the entry, or has committed another in its place. If r does
// not tell its terms, a log that is long enough is taken to have it.
func (r *Report) hasEntry(index wire.Index, term wire.Term) bool {
	if index > r.Last || len(r.Terms) == 0 || index < r.appliedEntry().Last {
		return index <= r.Last
	}
	at := slices.IndexFunc(r.Terms, func(run TermRun) bool { return run.Last >= index })
	return at >= 0 && r.Terms[at].Term == term
}

// isPassedOver reports whether node n has data of the group that the recovery does not take.
func (p *passing) isPassedOver(n wire.NodeID) bool {
	a := p.answers[n]
	hasData := a.HasReplica && (a.Report.Last > 0 || a.Report.Fault != "")
	return a.HasUnusedFiles || (hasData && p.fateAt(n) != passedover.Continues)
}

// passing returns what the plan passes over.
func (p *groupPlan) passing(v *catalog.View) *passing {
	g, _ := v.FindGroup(p.Group)
	if p.From == ops.FromSurvivor {
		return &passing{g, p.answers, p.Source}
	}
	return &passing{group: g, answers: p.answers}
}

// hasUnusableFiles reports whether some node has data of a group that has no source.
func (p *groupPlan) hasUnusableFiles(v *catalog.View) bool {
	return slices.ContainsFunc(slices.Collect(maps.Keys(p.answers)), p.passing(v).isPassedOver)
}

// describePassedOver sets SetAsideAt and LaterAt. The plan's From must be chosen.
func (p *groupPlan) describePassedOver(v *catalog.View) {
	taken := p.KeptUpTo
	switch {
	case p.From == ops.FromNothing && p.Source != wire.NoNode:
		return // the operator has yet to decide
	case p.From == ops.FromBackup && p.Backup.Group == p.Group:
		taken = p.Backup.Index
	case p.From == ops.FromBackup:
		taken = p.replacedUpTo
	}

	passed := p.passing(v)
	for _, n := range slices.Sorted(maps.Keys(p.answers)) {
		if !passed.isPassedOver(n) {
			continue
		}
		p.SetAsideAt = append(p.SetAsideAt, n)
		if a := p.answers[n]; max(cmp.Or(a.LastCommand, a.Report.Last), a.lastIfDamaged()) > taken {
			p.LaterAt = append(p.LaterAt, n)
		}
	}
}

// lastIfDamaged returns how far a replica that does not work had come. Its LastCommand may be
// outdated.
func (a *ReplicaReport) lastIfDamaged() wire.Index {
	if a.Report.Fault == "" {
		return 0
	}
	return max(a.Report.Last, a.Applied)
}

// keepPassedOver has each node set aside its replicas of groups that are passed over. It returns
// the reason for each group of which some node has not done so.
func keepPassedOver(ctx context.Context, at Node, groups []*passing) map[wire.GroupID]error {
	failures := map[wire.GroupID]error{}
	orders := map[wire.NodeID][]passedover.Replica{}
	for _, p := range groups {
		for n := range p.answers {
			// The node knows best whether it has anything.
			orders[n] = append(orders[n], passedover.Replica{Group: p.group.ID, Fate: p.fateAt(n)})
		}
	}

	var mu sync.Mutex
	concurrently(slices.Collect(maps.Keys(orders)), func(n wire.NodeID) {
		reply := orderKeep(ctx, at, n, orders[n])
		mu.Lock()
		defer mu.Unlock()
		for _, id := range reply.Failed {
			failures[id] = notKeptError(n, reply.Why)
		}
	})
	return failures
}

// orderKeep sends node n its order. If the call fails, the reply lists all groups as failed.
func orderKeep(ctx context.Context, at Node, n wire.NodeID, replicas []passedover.Replica) keepReply {
	for {
		reply, err := keepService.Call(ctx, at, n, keepOrder{replicas})
		if err == nil {
			return reply
		}
		// The order is harmless to repeat, so a lost answer need not fail the recovery.
		mayPass := wire.CodeOf(err) == wire.CodeStaleEpoch || wire.CodeOf(err) == wire.CodeUnknownOutcome
		if !mayPass || syncutil.Sleep(ctx, stepInterval) != nil {
			reply = keepReply{Why: err.Error()}
			for _, r := range replicas {
				reply.Failed = append(reply.Failed, r.Group)
			}
			return reply
		}
	}
}

func notKeptError(n wire.NodeID, why string) error {
	return refusal("node %d has not set aside its replica, which may have later writes (%.200s): fix that and "+
		"repeat the command, or stop that node for good, keep its directory, and name it in "+
		"`flotilla cluster recover --gone`", n, why)
}

// keepAhead has the nodes set aside, in one folder each, what the recovery of all these groups will
// pass over. The groups inPlace go on from a survivor, and the groups replaced do not. It returns
// the groups for which that has failed, each with the reason as its Problem.
func keepAhead(ctx context.Context, at CatalogNode, inPlace, replaced []wire.GroupID) (failed []ops.GroupRecovery) {
	fail := func(id wire.GroupID, err error) {
		p := groupPlan{Group: id, err: err}
		failed = append(failed, p.result())
	}
	v := at.View()
	nodes := remainingNodes(v, nil)
	var groups []*passing
	for ids := range slices.Chunk(union(inPlace, replaced), ops.MaxGroupsPerRequest) {
		for i, answers := range askReplicas(ctx, at, nodes, replicasRequest{Groups: ids}) {
			p := planGroup(v, ids[i], nodes, answers)
			if p.Done {
				continue
			}
			if unanswered := nodesWithoutAnswer(nodes, answers); len(unanswered) > 0 {
				fail(p.Group, noAnswerError(unanswered))
				continue
			}
			if slices.Contains(inPlace, p.Group) {
				p.From = ops.FromSurvivor
			}
			groups = append(groups, p.passing(v))
		}
	}
	for id, err := range keepPassedOver(ctx, at, groups) {
		fail(id, err)
	}
	return failed
}

// keepBeforeRescue sets aside what the plans pass over that recover a group in place. A plan for
// which that fails gets the error.
func (gs Groups) keepBeforeRescue(ctx context.Context, plans []*groupPlan) {
	v := gs.At.View()
	var groups []*passing
	for _, p := range plans {
		if p.err == nil && p.From == ops.FromSurvivor {
			groups = append(groups, p.passing(v))
		}
	}
	failures := keepPassedOver(ctx, gs.At, groups)
	for _, p := range plans {
		p.err = cmp.Or(p.err, failures[p.Group])
	}
}

// KeepReplaced has all nodes set aside their replicas of the group id, which a recovery is about to
// delete. After an error, the group must stay. It does not ask whether the group has a quorum or
// whether the backup has its writes, so it still holds if those proofs are wrong.
func KeepReplaced(ctx context.Context, at CatalogNode, id wire.GroupID) error {
	v := at.View()
	g, found := v.FindGroup(id)
	if !found || g.Deleted {
		return nil
	}
	nodes := remainingNodes(v, nil)
	answers := askReplicas(ctx, at, nodes, replicasRequest{Groups: []wire.GroupID{id}})[0]
	if unanswered := nodesWithoutAnswer(nodes, answers); len(unanswered) > 0 {
		return tagWithGroup(id, noAnswerError(unanswered))
	}
	return tagWithGroup(id, keepPassedOver(ctx, at, []*passing{{group: g, answers: answers}})[id])
}

// KeepWherePossible is KeepReplaced for a replacement that a program forces, which must also work
// while nodes are away. It asks only the nodes reached, and returns those that have a replica, or
// may have one, and have not set it aside.
//
// A node can never set its replica aside if only the program's machine has the state. That is an
// error unless acceptLoss is set. Any other failure, such as a full disk, is always one.
func KeepWherePossible(
	ctx context.Context,
	at CatalogNode,
	id wire.GroupID,
	reached []wire.NodeID,
	acceptLoss bool,
) (unkept []wire.NodeID, _ error) {
	g, found := at.View().FindGroup(id)
	if !found || g.Deleted {
		return nil, nil
	}
	answers := askReplicas(ctx, at, reached, replicasRequest{Groups: []wire.GroupID{id}})[0]
	for _, n := range remainingNodes(at.View(), nil) {
		if _, answered := answers[n]; !answered {
			if g.Members.Contains(n) {
				unkept = append(unkept, n)
			}
			continue
		}

		reply := orderKeep(ctx, at, n, []passedover.Replica{{Group: id, Fate: passedover.Ends}})
		switch {
		case reply.OwnFiles && acceptLoss:
			unkept = append(unkept, n)
		case reply.OwnFiles:
			return nil, tagWithGroup(id, refusal("only the files of the program's state machine at node %d hold the "+
				"state of its replica, and a replacement erases them: go on from that replica with Host.Recover, "+
				"or copy the files and pass AcceptLoss (--accept-loss)", n))
		case len(reply.Failed) > 0:
			return nil, tagWithGroup(id, refusal("node %d has not set aside its replica, which may have later "+
				"writes (%.200s): fix that, or stop that node and keep its directory", n, reply.Why))
		}
	}
	return unkept, nil
}
