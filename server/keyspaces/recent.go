package keyspaces

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/server/internal/activity"
)

const (
	// eventsShown is the most events that Recent returns, for all nodes together.
	eventsShown = 30
	// sameEventWithin is the greatest difference between the times at which two nodes notice the
	// same change of the catalog.
	sameEventWithin = time.Minute
)

// Recent returns the recent load and events of the named keyspace. The load is given for each of
// the last activity.Steps intervals of two seconds, which are called steps. An event is something
// that an operator may want to know, such as a refusal by a limit. It is not the event of a watch.
//
// Each node records only what it has seen itself, so Recent asks all reachable nodes
// (recentService) and merges their answers. A node that has not answered when ctx ends is left out.
// The call wakes no sleeping group.
func (n *Node) Recent(ctx context.Context, name string) protocol.KeyspaceHistory {
	// The node has not started yet, so the history is empty.
	if !n.hasHost.Load() {
		return mergeRecent(nil)
	}
	nodes := n.host.Reached()
	replies := recentService.Gather(ctx, n.host, nodes, []byte(name))
	parts := make([]protocol.KeyspaceHistory, len(nodes))
	// Merge in a fixed order. An event that several nodes report gets the time that the first of
	// them gives, and that should not vary from call to call.
	for i, node := range nodes {
		parts[i] = replies[node]
	}
	return mergeRecent(parts)
}

// serveRecent handles a call of recentService.
func (n *Node) serveRecent(_ context.Context, _ flotilla.NodeID, name []byte) (protocol.KeyspaceHistory, error) {
	return n.recentHere(string(name)), nil
}

// recentHere returns this node's part of Recent: the events that it has recorded, and the figures
// of its meter, which counts the keyspace's requests here. For each limit that has refused
// something, it adds one event with the total count. A flood of refusals thus cannot crowd out
// other events.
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

// mergeRecent adds up the load of several nodes for each step of time, and merges their events,
// newest first. An event that several nodes have noticed is listed once.
func mergeRecent(parts []protocol.KeyspaceHistory) protocol.KeyspaceHistory {
	all := protocol.KeyspaceHistory{Steps: make([]protocol.Load, activity.Steps), Events: []protocol.KeyspaceEvent{}}
	for _, part := range parts {
		for i, step := range part.Steps[:min(len(part.Steps), activity.Steps)] {
			all.Steps[i].Add(step)
		}
		// An event of this node is a duplicate if an earlier node has reported the same text at
		// about the same time. Each earlier event can match only once, so an event that really
		// happened twice is listed twice.
		unmatched := slices.Clone(all.Events)
		for _, e := range part.Events {
			i := slices.IndexFunc(unmatched, func(other protocol.KeyspaceEvent) bool {
				return other.Text == e.Text &&
					max(other.UnixMS-e.UnixMS, e.UnixMS-other.UnixMS) < sameEventWithin.Milliseconds()
			})
			if i >= 0 {
				unmatched = slices.Delete(unmatched, i, i+1)
			} else {
				all.Events = append(all.Events, e)
			}
		}
	}

	slices.SortStableFunc(all.Events, func(a, b protocol.KeyspaceEvent) int {
		return cmp.Compare(a.UnixMS, b.UnixMS)
	})
	slices.Reverse(all.Events)
	all.Events = all.Events[:min(len(all.Events), eventsShown)]
	return all
}
