package local

import (
	"context"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/record"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// ClockReading is the request and the reply of ClockService.
type ClockReading struct{ UnixMilli int64 }

// ClockService asks a node for its time.
var ClockService = peerrpc.NewService(
	"backup.clock", peerrpc.Record[ClockReading](&Codec), peerrpc.Record[ClockReading](&Codec),
)

func (n *Node) serveClock(context.Context, flotilla.NodeID, ClockReading) (ClockReading, error) {
	return ClockReading{inside.Admin(n.Host).Clock().Now().UnixMilli()}, nil
}

// ReadsLatest makes a linearizable read of a keyspace, and reports whether it succeeded. A leader's
// log then contains every command that was acknowledged before the call.
func (n *Node) ReadsLatest(ctx context.Context, id flotilla.GroupID) bool {
	ctx, cancel := context.WithTimeout(ctx, ShipNowTimeout)
	defer cancel()
	_, err := inside.Unheld(n.Host.Group(id)).Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil))
	return err == nil
}

// ReachedMembers returns the members of g that this node can reach.
func (n *Node) ReachedMembers(g *catalog.Group) []flotilla.NodeID {
	return slices.DeleteFunc(n.Host.Reached(), func(node flotilla.NodeID) bool {
		return !g.Hosted(node)
	})
}

// Codec encodes the calls between the nodes, and the file of positions.
var Codec = record.Codec{Limits: records.Limits}

// IsCoordinator reports whether this node maintains the backup's folder. That is the leader of
// group 0. While there is none, the reachable node with the lowest id acts as the coordinator, if
// it serves requests and reaches at least one other node.
func (n *Node) IsCoordinator() bool {
	if n.Leads(wire.MetadataGroup) {
		return true
	}
	reached := n.Host.Reached()
	// reached includes this node, and is in rising order.
	return len(reached) > 1 && reached[0] == n.Host.NodeID() && !n.CatalogHasLeader() && n.Host.Serving()
}

// CatalogHasLeader reports whether this node reaches a leader of group 0.
func (n *Node) CatalogHasLeader() bool {
	meta, _ := n.Host.Replica(wire.MetadataGroup)
	return slices.Contains(n.Host.Reached(), meta.Leader)
}

// HasMajority reports whether a majority of the voters ids is among the reached nodes.
func HasMajority(ids, reached []flotilla.NodeID) bool {
	return voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
		return voters.Facts{Down: !slices.Contains(reached, id)}
	}).HasQuorum()
}

// Leads reports whether the local replica of g works, and considers itself the leader.
func (n *Node) Leads(g flotilla.GroupID) bool {
	r, _ := n.Host.Replica(g)
	return r.Leader == n.Host.NodeID() && r.Err == nil
}

// ConfirmCatalog reports whether the local catalog contains every change that was acknowledged
// before the call.
func (n *Node) ConfirmCatalog(ctx context.Context) bool {
	if !n.CatalogHasLeader() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, GossipTimeout)
	defer cancel()
	err := inside.CatchUp(ctx, n.Host, catalogsync.ModeOf(ctx))
	return err == nil
}
