package keyspaces

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/activity"
	"flotilla/internal/record"
)

const (
	// recentService answers a keyspace's name with the node's own protocol.KeyspaceHistory of it.
	recentService = "keyspace.recent"
	// eventsShown bounds the events of all nodes together.
	eventsShown = 30
	// sameEventWithin is how far apart two nodes may notice one change of the catalog.
	sameEventWithin = time.Minute
)

var recentCodec record.Codec

// Recent returns what the nodes in reach remember of the keyspace of this name. It is meant for server.Config.KeyspaceHistory.
// A node that has not answered when ctx ends is left out. It wakes no group.
func (n *Node) Recent(ctx context.Context, name string) protocol.KeyspaceHistory {
	if !n.hosted.Load() {
		return mergeRecent(nil)
	}
	nodes := n.host.Reached()
	parts := make([]protocol.KeyspaceHistory, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		if node == n.host.NodeID() {
			parts[i] = n.recentHere(name)
			continue
		}
		asking.Go(func() {
			var part protocol.KeyspaceHistory
			if reply, err := n.host.Call(ctx, node, recentService, []byte(name)); err == nil && recentCodec.Unmarshal(reply, &part) == nil {
				parts[i] = part
			}
		})
	}
	asking.Wait()
	return mergeRecent(parts)
}

func (n *Node) serveRecent(_ context.Context, _ flotilla.NodeID, name []byte) ([]byte, error) {
	return recentCodec.Marshal(new(n.recentHere(string(name)))), nil
}

// recentHere returns this node's part. Each limit that has refused something gives one event, so a flood of refusals hides no other.
func (n *Node) recentHere(name string) protocol.KeyspaceHistory {
	h := protocol.KeyspaceHistory{Events: n.events.of(name)}
	id, found := n.host.View().Keyspace(name)
	meter := n.tenants.meter(id)
	if !found || meter == nil {
		return h
	}
	h.Steps = meter.History()
	refused := meter.Usage().Refused
	for limit, count := range refused.ByLimit() {
		if *count > 0 {
			h.Events = append(h.Events, protocol.KeyspaceEvent{
				UnixMS: meter.LastRefused(activity.Limit(limit)).UnixMilli(), Code: "refused",
				Text: fmt.Sprintf("refused by the limit on %s at node %d: %d so far", limit, n.host.NodeID(), *count),
			})
		}
	}
	return h
}

// mergeRecent adds up the steps of several nodes, and lists an event that several have noticed once.
func mergeRecent(parts []protocol.KeyspaceHistory) protocol.KeyspaceHistory {
	all := protocol.KeyspaceHistory{Steps: make([]protocol.Load, activity.Steps), Events: []protocol.KeyspaceEvent{}}
	for _, part := range parts {
		for i, step := range part.Steps[:min(len(part.Steps), activity.Steps)] {
			all.Steps[i].Add(step)
		}
		unmatched := slices.Clone(all.Events)
		for _, e := range part.Events {
			i := slices.IndexFunc(unmatched, func(other protocol.KeyspaceEvent) bool {
				return other.Text == e.Text && max(other.UnixMS-e.UnixMS, e.UnixMS-other.UnixMS) < sameEventWithin.Milliseconds()
			})
			if i >= 0 {
				unmatched = slices.Delete(unmatched, i, i+1)
			} else {
				all.Events = append(all.Events, e)
			}
		}
	}
	slices.SortStableFunc(all.Events, func(a, b protocol.KeyspaceEvent) int { return cmp.Compare(a.UnixMS, b.UnixMS) })
	slices.Reverse(all.Events)
	all.Events = all.Events[:min(len(all.Events), eventsShown)]
	return all
}
