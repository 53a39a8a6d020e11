package catalogsync

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// appliedService takes an index of group 0, and answers once the node has applied it. Its name
// comes from its first use, in restores, and is part of the protocol between nodes.
var appliedService = peerrpc.NewService(
	"keyspace.swapped", peerrpc.Record[wire.Index](new(record.Codec)), peerrpc.Empty,
)

func (s *Syncer) awaitApplied(ctx context.Context, _ wire.NodeID, index wire.Index) (peerrpc.None, error) {
	w, err := s.cfg.Engine.Watch(wire.MetadataGroup)
	if err != nil {
		return peerrpc.None{}, err
	}
	return peerrpc.None{}, w.Wait(ctx, index)
}

// Unconfirmed returns the nodes that do not confirm, before ctx ends, that their catalog is at
// least as new as view. It does not wait for nodes that are not connected.
func Unconfirmed(ctx context.Context, via peerrpc.Caller, view *catalog.View) []wire.NodeID {
	var nodes []wire.NodeID
	for _, node := range view.Topology.Nodes {
		// Leave out removed nodes, and those that are only listed: they have not registered their
		// data directory with the cluster yet.
		if node.State != catalog.NodeRemoved && node.State != catalog.NodeListed {
			nodes = append(nodes, node.ID)
		}
	}
	replies := appliedService.Gather(ctx, via, nodes, view.Applied)
	return slices.DeleteFunc(nodes, func(id wire.NodeID) bool {
		_, answered := replies[id]
		return answered
	})
}
