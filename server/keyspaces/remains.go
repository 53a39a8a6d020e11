package keyspaces

import (
	"context"
	"io"
	"slices"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/raft/wire"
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

func (n *Node) serveStanding(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (standing, error) {
	machine, err := n.asItIs(ctx, id)
	if err != nil {
		return standing{}, err
	}
	index, revision := machine.Latest()
	return standing{index, revision, machine.Summary().Quota}, nil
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
	best, standings := wire.NoNode, standingService.Gather(asking, n.host, n.membersOf(id), id)
	for node, s := range standings {
		if best == wire.NoNode || s.Index > standings[best].Index {
			best = node
		}
	}
	if best == wire.NoNode {
		return 0, &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "no replica is in service at a node in reach: see flotilla offline save"}
	}
	made, err := remainsService.Call(ctx, n.host, best, id)
	if err != nil {
		return 0, err
	}
	return made.Revision, n.snapshotOf(made).writeTo(ctx, w)
}
