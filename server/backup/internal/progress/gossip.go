package progress

import (
	"context"
	"slices"
	"time"

	"flotilla"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/local"
)

// GossipService exchanges positions between two nodes. The reply contains the positions that the
// request asked for.
var GossipService = peerrpc.NewService(
	"backup.gossip", peerrpc.Record[Gossip](&local.Codec), peerrpc.Record[Gossip](&local.Codec),
)

// PerGossip is the maximum number of groups in one call.
const PerGossip = 4096

// Gossip is the request and the reply of GossipService, and the content of PositionsFile. Positions
// are valid only within Series. Wanted lists the groups whose positions the sender asks for.
type Gossip struct {
	Series    uint64
	Positions []Position
	Wanted    []flotilla.GroupID
}

// Announce records the positions that this node reached with an upload to t, and sends them to the
// other nodes.
func (ps *Positions) Announce(ctx context.Context, t *local.Target, positions []Position) {
	ps.Merge(t.Settings.Series, positions)
	ps.shipments.Add(1)
	for some := range slices.Chunk(positions, PerGossip) {
		ps.gossip(ctx, Gossip{Series: t.Settings.Series, Positions: some})
	}
}

// FetchPositions asks the other nodes for the positions of groups. This node may be new, or may
// have been down when they were announced.
func (ps *Positions) FetchPositions(ctx context.Context, t *local.Target, groups []flotilla.GroupID) {
	for some := range slices.Chunk(groups, PerGossip) {
		ps.gossip(ctx, Gossip{Series: t.Settings.Series, Wanted: some})
	}
}

// FetchAllPositions asks the other nodes for the positions of all groups.
func (ps *Positions) FetchAllPositions(ctx context.Context, t *local.Target) {
	var all []flotilla.GroupID
	for g := range ps.node.Host.View().Live() {
		all = append(all, g.ID)
	}
	ps.FetchPositions(ctx, t, all)
}

// gossip sends g to all other reachable nodes, and records the positions in their replies.
func (ps *Positions) gossip(ctx context.Context, g Gossip) {
	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	others := slices.DeleteFunc(ps.node.Host.Reached(), func(node flotilla.NodeID) bool {
		return node == ps.node.Host.NodeID()
	})
	for a := range GossipService.Each(ctx, ps.node.Host, others, g) {
		if a.Err == nil {
			ps.Merge(a.Reply.Series, a.Reply.Positions)
		}
	}
}

// serveGossip records the positions in g, and replies with the positions of the groups in g.Wanted.
func (ps *Positions) serveGossip(_ context.Context, _ flotilla.NodeID, g Gossip) (Gossip, error) {
	reply := Gossip{Series: ps.SyncSeries()}
	ps.Merge(g.Series, g.Positions)
	if len(g.Positions) > 0 {
		ps.shipments.Add(1)
	}

	for _, id := range g.Wanted {
		p, known, _ := ps.Position(id)
		if known {
			reply.Positions = append(reply.Positions, p)
		}
		if m := ps.node.Keyspaces.Store().Lookup(id); m != nil && known {
			// The tracker sees each command that the local replica applies, but not the commands
			// that arrive in a Raft snapshot. So if the replica is ahead of the position, make the
			// next round check the group.
			if index, _ := m.Latest(); index > p.Index {
				ps.MarkPending(id, time.Now().UnixMilli())
			}
		}
	}
	return reply, nil
}
