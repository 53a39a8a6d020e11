package host

import (
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// tryOtherMembers calls ask for the other members of the group one by one, beginning with those in
// this node's zone. If a refusal names the leader, it asks that node next. It goes on to another
// node only after an error which proves that the request had no effect. If all refuse while the
// leadership is changing hands, it starts over, for an election timeout at most. If there is no
// other member, it returns the error of the local replica.
func tryOtherMembers[T any](g *Group, ask func(NodeID) (T, error)) (T, error) {
	delays := backoff.New(time.Millisecond, g.host.cfg.Heartbeat)
	var waited time.Duration
	for {
		out, leaderChanging, err := askMembers(g, ask)
		delay := delays.Next()
		waited += delay
		if !leaderChanging || waited > g.host.cfg.ElectionTimeout || syncutil.Sleep(g.host.ctx, delay) != nil {
			return out, err
		}
	}
}

// askMembers is one round of tryOtherMembers, in which each member is asked once at most.
// leaderChanging is true if all members have refused, and the leadership seems to be changing
// hands. The sign of that is that one node names another as the leader, although that other node
// has already answered that it does not lead, or that it is stopping.
func askMembers[T any](g *Group, ask func(NodeID) (T, error)) (out T, leaderChanging bool, err error) {
	// This error is returned only if there is no other member to ask.
	err = &Error{Code: wire.CodeUnknownGroup, Group: g.id, Detail: "the cluster has no such group"}
	if s, _ := g.host.engine.GroupStatus(g.id); s.Err != nil {
		err = s.Err
	}

	const notAsked wire.Code = 0
	// refusals has the error code of each node that was asked. This node is entered from the start,
	// so that it is skipped.
	refusals := map[NodeID]wire.Code{g.host.NodeID(): wire.CodeUnknownGroup}
	var staleEpoch error // the last refusal with wire.CodeStaleEpoch
	for _, id := range otherReplicas(g.host.View(), g.id) {
		// Ask the member, then the leader that its refusal names, and so on.
		for id != wire.NoNode && refusals[id] == notAsked {
			out, err = ask(id)
			if !wire.MayRetryElsewhere(err) {
				return out, false, err
			}
			refused, _ := errors.AsType[*Error](err)
			refusals[id] = refused.Code
			if refused.Code == wire.CodeStaleEpoch {
				staleEpoch = err
			}
			id = refused.Leader
			if refusals[id] == wire.CodeStaleEpoch {
				// The leader has refused already. Its reason says more than a follower's pointer.
				err = staleEpoch
			}
			namedLeaderRefused := refusals[id] == wire.CodeNotLeader || refusals[id] == wire.CodeStopped
			if namedLeaderRefused {
				leaderChanging = true
			}
		}
	}
	return out, leaderChanging, err
}

// otherReplicas returns the other nodes that have a replica of the group, those in this node's zone
// first. The nodes that the catalog only wants as voters come last, because they may have become
// members since the members were last reported.
func otherReplicas(view *catalog.View, id GroupID) (others []NodeID) {
	entry, _ := view.PeekGroup(id)
	members := nearFirst(view, slices.Concat(entry.Members.Voters, entry.Members.Learners))
	for _, node := range append(members, entry.Voters...) {
		if node != view.Identity.NodeID && !slices.Contains(others, node) {
			others = append(others, node)
		}
	}
	return others
}

// nearFirst sorts the nodes of this node's zone to the front of ids, and keeps the order otherwise.
func nearFirst(v *catalog.View, ids []NodeID) []NodeID {
	self, _ := v.Topology.Find(v.Identity.NodeID)
	if self.Zone == "" {
		return ids
	}
	distance := func(id NodeID) int {
		if n, _ := v.Topology.Find(id); n.Zone == self.Zone {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(ids, func(a, b NodeID) int { return distance(a) - distance(b) })
	return ids
}
