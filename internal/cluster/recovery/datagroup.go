package recovery

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

var (
	replicaService   = peerrpc.NewService("flotilla.recovery.replica", peerrpc.GroupID, peerrpc.Record[replicaReport](&codec))
	leadGroupService = peerrpc.NewService("flotilla.recovery.lead-group", peerrpc.Record[groupOrder](&codec), peerrpc.Empty)
	barrierService   = peerrpc.NewService("flotilla.recovery.barrier", peerrpc.GroupID, peerrpc.Empty)
)

// replicaReport is a Report that describes the node's replica of a data group, if it has one.
type replicaReport struct {
	HasReplica bool
	Report     Report
}

// groupOrder instructs a survivor to become the leader of a data group, and to begin its term with the command First.
type groupOrder struct {
	Group     wire.GroupID
	Survivors []wire.NodeID
	First     []byte
}

func (s *Survivor) serveDataGroups(at peerrpc.Server) {
	replicaService.Serve(at, func(_ context.Context, _ wire.NodeID, id wire.GroupID) (replicaReport, error) {
		_, runs := s.Engine.GroupStatus(id)
		_, stored := s.Log.State(id)
		return replicaReport{runs || stored, s.reportOn(id)}, nil
	})
	barrierService.Serve(at, func(ctx context.Context, _ wire.NodeID, id wire.GroupID) (peerrpc.None, error) {
		_, err := s.Engine.Barrier(ctx, id)
		return peerrpc.None{}, err
	})
	leadGroupService.Serve(at, func(_ context.Context, _ wire.NodeID, o groupOrder) (peerrpc.None, error) {
		if status, _ := s.Engine.GroupStatus(o.Group); isMajority(o.Survivors, &status.Members) && status.Leader != wire.NoNode {
			return peerrpc.None{}, nil
		}
		return peerrpc.None{}, s.Engine.Rescue(o.Group, o.Survivors, o.First)
	})
}

// CatalogNode is a Node that shows its catalog. A *flotilla.Host is one.
type CatalogNode interface {
	Node
	View() *catalog.View
}

// PlanGroup returns the surviving replicas of a data group whose majority was removed from the cluster, or the reason why it cannot be
// recovered. It changes nothing. The catalog of at should be current.
func PlanGroup(ctx context.Context, at CatalogNode, id wire.GroupID) (ops.GroupRecovery, error) {
	v := at.View()
	g, found := v.FindGroup(id)
	switch {
	case id == wire.MetadataGroup:
		return ops.GroupRecovery{}, &wire.Error{Code: wire.CodeConflict, Detail: "it is the cluster's own: use `flotilla cluster recover`"}
	case !found || g.Deleted:
		return ops.GroupRecovery{}, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "the cluster has no such group"}
	case g.Name != "": // its clients and its backup rely on revisions that are never given out twice
		return ops.GroupRecovery{}, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: fmt.Sprintf("it is a keyspace: use `flotilla keyspace restore %s`", g.Name)}
	}
	// All nodes are asked, because the catalog may not have heard of the group's last move.
	// With a test that no node passes, Doubtful returns every node that has joined and is not removed.
	nodes := union(v.Doubtful(func(catalog.Node) bool { return false }), []wire.NodeID{at.NodeID()})
	plan, err := planGroup(&g, nodes, gather(ctx, at, replicaService, nodes, id))
	if e, ok := errors.AsType[*wire.Error](err); ok {
		e.Group = id
	}
	return plan, err
}

// planGroup is PlanGroup, given the answers of the nodes that are not removed.
func planGroup(g *catalog.Group, nodes []wire.NodeID, answers map[wire.NodeID]replicaReport) (plan ops.GroupRecovery, _ error) {
	var replicas []Report
	var unanswered, removed []wire.NodeID
	var members wire.Membership // the newest that a replica acts on; after a crash, that can be older than the catalog's
	for _, n := range nodes {
		a, answered := answers[n]
		if removed = union(removed, a.Report.Removed); !answered {
			unanswered = append(unanswered, n)
		} else if a.HasReplica && !slices.Contains(g.Lost, n) {
			replicas, plan.Survivors = append(replicas, a.Report), append(plan.Survivors, n)
			if a.Report.Members.Index > members.Index || len(members.Voters) == 0 {
				members = a.Report.Members
			}
		}
	}
	if len(unanswered) > 0 {
		return plan, refusal("nodes %s do not answer, and may have a replica: start them with flotilla 0.4 or later, "+
			"or if they are gone for good, use `flotilla member remove --unsafe-force`", ops.NodeList(unanswered))
	}
	hasQuorum := func(m *wire.Membership) bool { return isMajority(without(m.Members(), union(removed, g.Lost)), m) }
	if len(members.Voters) == 0 {
		members = g.Members
	}
	plan.Group, plan.Done = g.ID, hasQuorum(&members) && (members.Index >= g.Members.Index || hasQuorum(&g.Members))
	if plan.Done || len(replicas) == 0 {
		return plan, nil
	}
	const advice = "stop that node, keep its directory for `flotilla offline save`, and remove it"
	for _, r := range replicas {
		if r.Fault != "" {
			return plan, refusal("the replica at node %d does not work (%.200s): mend that, or %s", r.Node, r.Fault, advice)
		}
		// The election is safe only if no survivor will ever accept messages of the removed nodes again.
		if notRefused := union(without(removed, r.Removed), common(removed, r.Connected)); len(notRefused) > 0 {
			return plan, refusal("node %d does not refuse nodes %s yet: stop them, and repeat the command", r.Node, ops.NodeList(notRefused))
		}
	}
	source := mostUpToDate(replicas)
	if source.Last == 0 && !source.Members.Contains(source.Node) { // new replicas that have received nothing
		return ops.GroupRecovery{Group: g.ID}, nil
	}
	// The catalog takes only memberships with a higher index than the one it has, so it would never follow a log that ends before that.
	if source.Last < g.Members.Index || !source.Members.Contains(source.Node) {
		return plan, refusal("the furthest replica, at node %d, has not followed the group's last change of members: %s", source.Node, advice)
	}
	plan.Source, plan.KeptUpTo = source.Node, source.Last
	return plan, nil
}

// RunGroup carries out a plan that has a Source: the survivors elect the most up-to-date replica, which demotes the lost voters.
// first is a command that does no harm to the group's machine. After an error, plan and run again at any node.
func RunGroup(ctx context.Context, at CatalogNode, plan ops.GroupRecovery, first []byte) (err error) {
	for id := plan.Group; !plan.Done || !commitOneMore(ctx, at, id, plan.Survivors); {
		if !plan.Done {
			call, cancel := context.WithTimeout(ctx, callTimeout)
			_, _ = leadGroupService.Call(call, at, plan.Source, groupOrder{id, plan.Survivors, first}) // the next plan shows what remains
			cancel()
		}
		if err = syncutil.Sleep(ctx, stepInterval); err == nil {
			plan, err = PlanGroup(ctx, at, id)
		}
		if err != nil {
			return &wire.Error{Code: wire.CodeUnknownOutcome, Group: id, Detail: fmt.Sprintf("the recovery has begun, and goes on when you repeat the command: %v", err)}
		}
	}
	return nil
}

// commitOneMore reports whether a recovered group has committed one more entry. A replica stores its commit index only along with a write.
// Without that entry, a crash could take the survivors back to the joint membership, which needs the votes of the removed nodes.
func commitOneMore(ctx context.Context, at Node, id wire.GroupID, survivors []wire.NodeID) bool {
	return len(gather(ctx, at, barrierService, survivors, id)) > 0
}
