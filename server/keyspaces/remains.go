package keyspaces

import (
	"context"
	"io"
	"slices"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/raft/wire"
)

const (
	// standingService answers a group's id with a standing.
	standingService = "keyspace.standing"
	// remainsService is makeService for whatever state the replica has.
	remainsService = "keyspace.export.remains"
)

// standing says how far one replica has come.
type standing struct {
	Index           flotilla.Index
	Revision, Quota int64
}

// membersOf returns the nodes that have a replica of a group, or are to get one.
func (n *Node) membersOf(id flotilla.GroupID) []flotilla.NodeID {
	g, _ := n.host.View().FindGroup(id)
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(g.Members.Members(), g.Voters))))
}

// askReplicas returns the standing of each replica of a keyspace that is in reach. It needs no majority.
func (n *Node) askReplicas(ctx context.Context, id flotilla.GroupID) map[flotilla.NodeID]standing {
	all := map[flotilla.NodeID]standing{}
	for node, reply := range n.callEach(ctx, n.membersOf(id), standingService, callCodec.Marshal(&id)) {
		var s standing
		if callCodec.Unmarshal(reply, &s) == nil {
			all[node] = s
		}
	}
	return all
}

func (n *Node) serveStanding(ctx context.Context, _ flotilla.NodeID, request []byte) ([]byte, error) {
	var id flotilla.GroupID
	if err := callCodec.Unmarshal(request, &id); err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	machine, err := n.asItIs(ctx, id)
	if err != nil {
		return nil, err
	}
	index, revision := machine.Latest()
	return callCodec.Marshal(&standing{index, revision, machine.Summary().Quota}), nil
}

// asItIs returns this node's machine, however far behind it is.
func (n *Node) asItIs(_ context.Context, id flotilla.GroupID) (*mvcc.Machine, error) {
	machine := n.store.Lookup(id)
	if s, here := n.host.Replica(id); machine == nil || !here || s.Err != nil {
		return nil, &wire.Error{Code: wire.CodeUnknownGroup, Group: id, Detail: "no replica is in service here"}
	}
	return machine, nil
}

// ExportRemains implements steward.Restorer.
func (n *Node) ExportRemains(ctx context.Context, id flotilla.GroupID, w io.Writer) (revision int64, err error) {
	asking, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	best, standings := wire.NoNode, n.askReplicas(asking, id)
	for node, s := range standings {
		if best == wire.NoNode || s.Index > standings[best].Index {
			best = node
		}
	}
	if best == wire.NoNode {
		return 0, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "no replica is in service at a node in reach: see flotilla offline save"}
	}
	reply, err := n.host.Call(ctx, best, remainsService, callCodec.Marshal(&id))
	if err != nil {
		return 0, err
	}
	s, err := n.readMade(reply)
	if err != nil {
		return 0, err
	}
	return s.Revision, s.writeTo(ctx, w)
}
