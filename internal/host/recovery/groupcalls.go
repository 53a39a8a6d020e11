package recovery

import (
	"context"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/crashpoint"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// When nodes are lost permanently, some groups may have no quorum left. The nodes that remain
// are the survivors, and one of them directs the recovery. This file has the calls that it
// makes to the survivors to recover data groups, which are all groups but group 0:
//
//  1. It asks all survivors for reports on their replicas (askReplicas). It may also query the
//     state machine of one of them, if its type does not show what it is (queryService).
//  2. For each group without a quorum, it orders one survivor to lead the group without the
//     lost nodes (leadGroupService).
//  3. It has that leader commit one more entry (barrierService).

const (
	// parallelCalls is the largest number of concurrent calls that each concern one group.
	// Concurrency pays, because calls that write at the same time share one sync of the log.
	parallelCalls = 128
	// queryTimeout is the time limit for the query that describes one keyspace (describeKeyspace).
	// describeTimeout is the limit for all such queries of one replicasRequest together.
	queryTimeout, describeTimeout = 100 * time.Millisecond, callTimeout / 2
)

var (
	// replicasService is the call that returns a node's reports on its replicas of many groups.
	replicasService = peerrpc.NewService(
		"flotilla.recovery.replicas",
		peerrpc.Record[replicasRequest](&codec),
		peerrpc.Record[replicaReports](&codec),
	)
	// queryService has a node's replica answer a query from whatever state it is in. An ordinary
	// stale read will not do for a recovery: a restarted replica refuses that until it has replayed
	// its log, which it cannot finish without a leader.
	queryService = peerrpc.NewService("flotilla.recovery.query", peerrpc.Record[replicaQuery](&codec), peerrpc.Bytes)
	// leadGroupService orders a node to make itself the leader of a group.
	leadGroupService = peerrpc.NewService(
		"flotilla.recovery.lead-group", peerrpc.Record[GroupOrder](&codec), peerrpc.Empty,
	)
	// leadOwnGroupService is leadGroupService for an order without a first command. Version 0.10
	// would give the machine an empty command, so it must not be able to receive such an order.
	leadOwnGroupService = peerrpc.NewService(
		"flotilla.recovery.lead-own-group", peerrpc.Record[GroupOrder](&codec), peerrpc.Empty,
	)
	// barrierService makes a group's leader commit one more entry. When the replicas write that
	// entry, they also store their commit index, so that a crash cannot undo the recovery.
	barrierService = peerrpc.NewService("flotilla.recovery.barrier", peerrpc.GroupID, peerrpc.Empty)
)

// replicasRequest asks a node for a report on its replica of each of Groups. If Describe is set,
// the report on a keyspace without a leader has two more facts: the keyspace's revision, and the
// state of its link, if it follows another cluster. The report on another group has the type of its
// machine.
type replicasRequest struct {
	Groups   []wire.GroupID
	Describe bool
}

// replicaReports has the reports in the order of the request.
type replicaReports struct{ Reports []ReplicaReport }

// replicaQuery is a query for the state machine of a node's replica of Group.
type replicaQuery struct {
	Group wire.GroupID
	Query []byte
}

// serveDataGroups registers this survivor's handlers for the calls above.
func (s *Survivor) serveDataGroups(server peerrpc.Server) {
	replicasService.Serve(server, func(ctx context.Context, _ wire.NodeID, q replicasRequest) (replicaReports, error) {
		reports := s.reportGroups(q.Groups)
		if q.Describe && s.Keeper != nil {
			unused := s.Keeper.WithUnusedFiles()
			for i, id := range q.Groups {
				reports[i].HasUnusedFiles = unused[id]
			}
		}
		for i := 0; q.Describe && i < len(reports); i++ {
			reports[i].Machine = s.machineType(q.Groups[i])
		}
		ctx, cancel := context.WithTimeout(ctx, describeTimeout)
		defer cancel()
		for i := 0; q.Describe && i < len(reports) && ctx.Err() == nil; i++ {
			s.describeKeyspace(ctx, q.Groups[i], &reports[i])
		}
		return replicaReports{reports}, nil
	})
	queryService.Serve(server, func(ctx context.Context, _ wire.NodeID, q replicaQuery) ([]byte, error) {
		// A node of version 0.10 sends kv's query to any machine, which might misread it.
		if s.machineType(q.Group) == machinestate.OwnMachine {
			return nil, ownMachineError(q.Group)
		}
		answer, err := s.Engine.QueryStale(ctx, q.Group, q.Query)
		// An error without a code is the machine's own, and would arrive as an unknown outcome.
		if err != nil && wire.CodeOf(err) == 0 {
			err = &wire.Error{Code: wire.CodeBadRequest, Group: q.Group, Cause: err}
		}
		return answer, err
	})
	barrierService.Serve(server, func(ctx context.Context, _ wire.NodeID, id wire.GroupID) (peerrpc.None, error) {
		// Tests crash the node at these points.
		crashpoint.Here(crashpoint.RescueLed)
		_, err := s.Engine.Barrier(ctx, id)
		crashpoint.Here(crashpoint.RescueEnded)
		return peerrpc.None{}, err
	})
	keepService.Serve(server, s.keep)
	lead := func(_ context.Context, _ wire.NodeID, o GroupOrder) (peerrpc.None, error) {
		return peerrpc.None{}, s.LeadGroup(o)
	}
	leadGroupService.Serve(server, lead)
	leadOwnGroupService.Serve(server, lead)
}

// describeKeyspace adds the revision and link state of a leaderless keyspace to r, if its replica
// answers within queryTimeout.
func (s *Survivor) describeKeyspace(ctx context.Context, id wire.GroupID, r *ReplicaReport) {
	status, runs := s.Engine.GroupStatus(id)
	if !runs || status.Leader != wire.NoNode || s.View().NameOf(id) == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	// A failed query leaves response empty, which ReadAnswer then rejects.
	response, _ := s.Engine.QueryStale(ctx, id, mvccwire.Request(mvccwire.OpLinkInfo, nil))
	if answer, err := mvccwire.ReadAnswer(response); err == nil {
		link, _ := linkwire.Read(answer.Message)
		r.Revision, r.Link = answer.Revision, link.State
	}
}

// remainingNodes returns the nodes that may have a replica: this node and all that have joined,
// except the lost nodes, which are listed in gone. A recovery asks each of them about every group,
// because the catalog may not have heard of a group's last move.
func remainingNodes(v *catalog.View, gone []wire.NodeID) []wire.NodeID {
	return without(union(v.Members(), []wire.NodeID{v.Identity.NodeID}), gone)
}

// askReplicas sends q from the local node to the given nodes. The result has one map for each group
// of q, in the same order, with the report of each node that has answered.
func askReplicas(ctx context.Context, local Node, nodes []wire.NodeID, q replicasRequest) []map[wire.NodeID]ReplicaReport {
	answers := make([]map[wire.NodeID]ReplicaReport, len(q.Groups))
	for i := range answers {
		answers[i] = map[wire.NodeID]ReplicaReport{}
	}

	// A node that gives no complete reply is asked once more, since one silence refuses the plan.
	rest := nodes
	for range 2 {
		for n, reply := range gather(ctx, local, replicasService, rest, q) {
			if len(reply.Reports) == len(answers) {
				rest = without(rest, []wire.NodeID{n})
				for i, r := range reply.Reports {
					answers[i][n] = r
				}
			}
		}
	}
	return answers
}

// concurrently calls do for each item, up to parallelCalls at a time, and waits for all the calls.
func concurrently[T any](items []T, do func(T)) {
	var running sync.WaitGroup
	slots := make(chan struct{}, parallelCalls)
	for _, item := range items {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			do(item)
		})
	}
	running.Wait()
}
