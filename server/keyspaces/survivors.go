package keyspaces

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// This file exports a keyspace that has lost its quorum, so that an operator can restore it. An
// export is a file with the keyspace's state. A node with a replica makes it and holds it under an
// exportHandle, and the node that serves the operator fetches it from there. Without a quorum, no
// replica can catch up first. So the export must come from the surviving replica that has got
// furthest, which survivorSearch finds.

// replicaProgress says how far one replica has applied its log, and what its quota is.
type replicaProgress struct {
	Index           flotilla.Index
	Revision, Quota int64
}

// membersOf returns the nodes that have a replica of a group (g.Members), or are to get one
// (g.Voters), sorted.
func (n *Node) membersOf(id flotilla.GroupID) []flotilla.NodeID {
	g, _ := n.host.View().FindGroup(id)
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(g.Members.Members(), g.Voters))))
}

// serveProgress answers a peer's call of progressService.
func (n *Node) serveProgress(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (replicaProgress, error) {
	machine, err := n.localMachine(ctx, id)
	if err != nil {
		return replicaProgress{}, err
	}
	index, revision := machine.Latest()
	return replicaProgress{index, revision, machine.Summary().Quota}, nil
}

// localMachine returns the state machine of this node's replica, however far behind it is. It fails
// with CodeUnknownGroup if there is no replica here, or if it is out of service.
func (n *Node) localMachine(_ context.Context, id flotilla.GroupID) (*mvcc.Machine, error) {
	machine := n.store.Lookup(id)
	if s, here := n.host.Replica(id); machine == nil || !here || s.Err != nil {
		return nil, &wire.Error{
			Code:   wire.CodeUnknownGroup,
			Group:  id,
			Detail: "no replica is in service here",
		}
	}
	return machine, nil
}

// ExportRemains is like Export, but works for a keyspace without a quorum, even if group 0 has none
// either. It exports the best surviving replica, which may lack writes that were acknowledged.
//
// It asks all reachable nodes, and not only the members that the local catalog lists. A replica may
// have moved just before the quorum was lost, and the catalog may never learn of that.
func (lc *Lifecycle) ExportRemains(ctx context.Context, name string, w io.Writer) (revision int64, _ error) {
	if err := lc.admin.CheckMinLevel(ctx); err != nil {
		return 0, err
	}
	id, found := lc.admin.View().Keyspace(name)
	if !found {
		return 0, &wire.Error{Code: wire.CodeUnknownGroup, Detail: name, Cause: steward.ErrNoKeyspace}
	}
	nodes := slices.Compact(slices.Sorted(slices.Values(slices.Concat(lc.node.membersOf(id), lc.host.Reached()))))
	handle, err := exportFurthest(ctx, lc.host, nodes, id)
	if err != nil {
		return 0, err
	}
	lc.node.log.Info("a keyspace is exported without a quorum",
		"group", id, "from", handle.Holder, "revision", handle.Revision)
	return handle.Revision, lc.node.snapshotOf(id, handle).writeTo(ctx, w)
}

// survivorSearch is the search for the best export of a keyspace that has no quorum. exportFurthest
// repeats three steps until one export succeeds:
//
//  1. collectProgress asks each node how far its replica has applied, and where its log ends.
//  2. best picks the nodes with the newest log, as an election would. The log counts because an
//     export includes the entries that the replica has not applied yet.
//  3. exportAt asks those nodes, one after the other, for the export.
//
// A replica can fail between reporting its progress and making the export. For example, a replica
// that was just removed from the group serves until its node learns of the removal. Any replica
// that is equally advanced can take its place. But the operator is about to restore from the file,
// so an older state is taken only after every node with a newer state has said that its replica is
// out of service.
type survivorSearch struct {
	via   peerrpc.Caller
	group flotilla.GroupID
	// progress has the last response of each replica. A node that stops answering stays in it.
	progress map[flotilla.NodeID]replicaProgress
	// logEnds has the term and index of the last entry in each replica's log, if its node has
	// reported them.
	logEnds map[flotilla.NodeID]logEnd
	// failures has the last error of each node that was asked for the export.
	failures map[flotilla.NodeID]error
}

func newSurvivorSearch(via peerrpc.Caller, id flotilla.GroupID) *survivorSearch {
	return &survivorSearch{
		via:      via,
		group:    id,
		progress: map[flotilla.NodeID]replicaProgress{},
		logEnds:  map[flotilla.NodeID]logEnd{},
		failures: map[flotilla.NodeID]error{},
	}
}

// exportFurthest finds the most advanced replica among nodes, and makes it write an export.
func exportFurthest(
	ctx context.Context,
	via peerrpc.Caller,
	nodes []flotilla.NodeID,
	id flotilla.GroupID,
) (exportHandle, error) {
	search := newSurvivorSearch(via, id)
	for since := time.Now(); ; {
		search.collectProgress(ctx, nodes)
		if ctx.Err() != nil {
			return exportHandle{}, &wire.Error{
				Code:  wire.CodeTimeout,
				Group: id,
				Cause: context.Cause(ctx),
			}
		}

		best := search.best()
		if len(best) == 0 {
			return exportHandle{}, &wire.Error{
				Code: wire.CodeConflict, Group: id,
				Detail: "no replica is in service at a reachable node: flotilla status names the cause, and the command that brings the keyspace back",
			}
		}

		// Give up on a node whose error is permanent, or that has kept failing for exportTimeout.
		candidates := slices.DeleteFunc(slices.Clone(best), func(node flotilla.NodeID) bool {
			err := search.failures[node]
			return err != nil && (!isRetryableExportError(err) || time.Since(since) > exportTimeout)
		})
		if len(candidates) == 0 {
			return exportHandle{}, &wire.Error{
				Code:  wire.CodeConflict,
				Group: id,
				Detail: fmt.Sprintf(
					"node %d has the newest state, revision %d, and cannot export it; fix that, or stop the node and try again for an older state: %v",
					best[0], search.progress[best[0]].Revision, search.failures[best[0]]),
			}
		}

		for _, node := range candidates {
			handle, err := search.exportAt(ctx, node)
			if err == nil {
				return handle, nil
			}
			search.failures[node] = err
			// Waiting for a busy node does not count towards exportTimeout, so restart that clock.
			if flotilla.CodeOf(err) == wire.CodeOverloaded {
				since = time.Now()
			}
		}
		_ = syncutil.Sleep(ctx, exportRetryDelay) // the next round reports the end of ctx
	}
}

// collectProgress asks the nodes for their replicas' progress and for the ends of their logs, and
// records the answers. A node that refuses only for the moment, because it is overloaded or in
// another epoch, is asked again. If a node is silent, the first round alone takes queryTimeout. So
// that there is time for retries even then, they go on for twice that long.
func (search *survivorSearch) collectProgress(ctx context.Context, nodes []flotilla.NodeID) {
	for since := time.Now(); ; {
		var again []flotilla.NodeID
		asking, cancel := context.WithTimeout(ctx, queryTimeout)
		for answer := range progressService.Each(asking, search.via, nodes, search.group) {
			end, err := logEnd{}, answer.Err
			if err == nil {
				search.progress[answer.Node] = answer.Reply
				end, err = logEndService.Call(asking, search.via, answer.Node, search.group)
			}
			switch code := flotilla.CodeOf(err); {
			case err == nil:
				search.logEnds[answer.Node] = end
			case code == wire.CodeUnknownGroup:
				// The node says that it has no replica in service.
				delete(search.progress, answer.Node)
			case code == wire.CodeStaleEpoch || code == wire.CodeOverloaded:
				again = append(again, answer.Node)
			}
		}

		cancel()
		nodes = again
		if len(nodes) == 0 || time.Since(since) > 2*queryTimeout || syncutil.Sleep(ctx, exportRetryDelay) != nil {
			return
		}
	}
}

// exportAt asks node to make an export. It refuses an export that is older than the progress that
// the node has reported, which happens if the replica has been emptied to be rebuilt since.
func (search *survivorSearch) exportAt(ctx context.Context, node flotilla.NodeID) (exportHandle, error) {
	handle, err := staleExportService.Call(ctx, search.via, node, search.group)
	if err != nil || handle.Revision >= search.progress[node].Revision {
		return handle, err
	}
	// Reading at the end of the export's file makes the node free it. If the read fails, the node
	// frees the file later.
	_, _ = exportChunkService.Call(ctx, search.via, node, chunkRequest{handle.Ticket, handle.Size})
	return exportHandle{}, &wire.Error{
		Code:   wire.CodeUnknownGroup,
		Group:  search.group,
		Detail: "its replica was replaced",
	}
}

// best returns the nodes whose exports would have the newest state, sorted. Those are the nodes
// with the newest log. A node that has reported its progress, but not the end of its log, is among
// the best only if it has applied at least as far as the newest log reaches.
func (search *survivorSearch) best() []flotilla.NodeID {
	var newest logEnd
	for node := range search.progress {
		if search.logEnds[node].compare(newest) > 0 {
			newest = search.logEnds[node]
		}
	}
	candidates := map[flotilla.NodeID]replicaProgress{}
	for node, s := range search.progress {
		if end, reported := search.logEnds[node]; !reported || end == newest {
			// The index that the node's export would reach: the end of its log, or at least its
			// applied index.
			candidates[node] = replicaProgress{Index: max(s.Index, end.Index)}
		}
	}
	return furthest(candidates)
}

// furthest returns the nodes whose replicas have applied most, sorted.
func furthest(progress map[flotilla.NodeID]replicaProgress) []flotilla.NodeID {
	var maxIndex flotilla.Index
	for _, s := range progress {
		maxIndex = max(maxIndex, s.Index)
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(progress)), func(node flotilla.NodeID) bool {
		return progress[node].Index < maxIndex
	})
}
