package dryrun

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/record"
	"flotilla/internal/host/hooks"
	"flotilla/internal/util/guard"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// sizeTimeout bounds each of the two steps of fillSizes. Both steps together must take less time
// than a client waits for an answer.
const sizeTimeout = 1500 * time.Millisecond

// Size is one replica's report on the size and quota of its keyspace. The replica takes the figures
// from its memory, without asking the leader, so they may be out of date.
type Size struct {
	Group wire.GroupID
	// Applied is the index of the last log entry that the replica has applied.
	Applied wire.Index
	// Quota is how many bytes the keyspace may hold, and Bytes is how many it holds.
	Quota, Bytes int64
	// Leads says that the replica is the keyspace's leader, and has every acknowledged write.
	Leads bool
	// Tenant has further facts about the keyspace.
	Tenant ops.Tenant `record:",optional"`
}

var codec record.Codec

// SizesService asks a node for the Size of each of the given keyspaces. The node leaves out those
// of which it has no replica. Package server/keyspaces serves it.
var SizesService = peerrpc.NewService(
	"keyspace.sizes", peerrpc.Record[[]wire.GroupID](&codec), peerrpc.Record[[]Size](&codec),
)

// fillSizes fills in Quota and Size for each keyspace in page, which is the list of keyspaces for
// one answer to the client. A linearizable read would wake a sleeping keyspace, so fillSizes works
// in two steps:
//  1. It asks all replicas for the figures in their memory, and trusts the replica that has applied
//     the most entries.
//  2. It makes a linearizable read only if no leader has answered that has every acknowledged
//     write. In that case the keyspace is awake anyway, for an election or a write.
func fillSizes(ctx context.Context, host *flotilla.Host, page []ops.DescribedKeyspace) {
	sizes := askReplicas(ctx, host, page)
	ctx, cancel := context.WithTimeout(ctx, sizeTimeout)
	defer cancel()
	var reading sync.WaitGroup
	for i := range page {
		k := &page[i]
		s := sizes[k.Group]
		k.Quota, k.Size = s.Quota, s.Bytes
		// A k.Group of 0 means that the keyspace does not exist. s.Leads means that its leader has
		// answered, and is up to date.
		if k.Group == 0 || s.Leads {
			continue
		}
		reading.Go(func() {
			_ = guard.Catch(func() error { // After an error, the figures of step 1 stay.
				summary, err := Summary(ctx, host.Group(k.Group))
				if err == nil {
					k.Quota, k.Size = summary.Quota, summary.Size
				}
				return err
			})
		})
	}
	reading.Wait()
}

// askReplicas asks the replicas of the keyspaces in page, and returns the newest Size of each
// keyspace. Leads is set in it if any of the answers came from the leader.
func askReplicas(ctx context.Context, host *flotilla.Host, page []ops.DescribedKeyspace) map[wire.GroupID]Size {
	var ids []wire.GroupID
	var nodes []wire.NodeID
	view, reached := host.View(), host.Reached()
	for _, k := range page {
		g, _ := view.FindGroup(k.Group)
		if k.Group != 0 {
			ids = append(ids, k.Group)
			// A replica may be on a node that the catalog wants as a voter (g.Voters), or on one
			// that is a member now (g.Members).
			nodes = append(nodes, g.Voters...)
			nodes = append(nodes, g.Members.Members()...)
		}
	}

	// Ask each node once, and only those that can be reached.
	slices.Sort(nodes)
	nodes = slices.DeleteFunc(slices.Compact(nodes), func(n wire.NodeID) bool {
		return n != host.NodeID() && !slices.Contains(reached, n)
	})
	ctx, cancel := context.WithTimeout(ctx, sizeTimeout)
	defer cancel()

	sizes := map[wire.GroupID]Size{}
	for answer := range SizesService.Each(ctx, host, nodes, ids) {
		for _, s := range answer.Reply {
			best := sizes[s.Group]
			leaderAnswered := best.Leads || s.Leads
			if s.Applied >= best.Applied {
				best = s
			}
			best.Leads = leaderAnswered
			sizes[best.Group] = best
		}
	}
	return sizes
}

// Summary reads the figures of a keyspace linearizably, which wakes it.
func Summary(ctx context.Context, g *flotilla.Group) (mvccwire.Summary, error) {
	return hooks.ReadSummary(ctx, g)
}
