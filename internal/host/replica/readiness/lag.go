// Package readiness finds the groups that keep a node from being ready: those that lack its vote,
// and those in which it is far behind. Its trackers visit only the groups that have changed.
package readiness

import (
	"slices"
	"time"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// laggingElections is the number of election timeouts for which a replica must stay behind before a
// node that was ready becomes unready. Without this delay, a burst of writes could make all nodes
// unready together, because it can put some replica on every node behind for a moment.
const laggingElections = 10

// LagTracker finds the groups that keep this node from being ready, because its replica votes there
// and is behind. The engine decides whether a replica is behind (GroupStatus.Behind), from what the
// group's leader tells it. There are two rules:
//
//   - A node that has not been ready yet waits for every such replica. It also waits for a replica
//     that knows no leader yet, since that one cannot tell whether it is behind.
//   - A node that has been ready becomes unready only if a replica stays behind for
//     laggingElections.
//
// The tracker does not scan all groups. It visits those that have changed, and those that it is
// still watching from an earlier update.
type LagTracker struct {
	self wire.NodeID
	// newCluster says that the cluster is starting for the first time. A group that has had no
	// election yet (term 0) is then new, so its replica cannot be behind.
	newCluster bool
	// electionTimeout is Config.ElectionTimeout.
	electionTimeout time.Duration
	// leaderlessTicks is the number of ticks after which the node stops waiting for a group that
	// has no leader.
	leaderlessTicks int
	// behindSince maps each watched group to the time at which its replica was first seen behind.
	// The time is zero if the replica has not been seen behind, as when it has yet to hear from its
	// leader.
	behindSince map[wire.GroupID]time.Time
}

// NewLagTracker returns the tracker of node self. The arguments are as the fields of their names.
func NewLagTracker(self wire.NodeID, newCluster bool, electionTimeout time.Duration, leaderlessTicks int) *LagTracker {
	return &LagTracker{
		self:            self,
		newCluster:      newCluster,
		electionTimeout: electionTimeout,
		leaderlessTicks: leaderlessTicks,
		behindSince:     map[wire.GroupID]time.Time{},
	}
}

// Update returns the groups that keep the node from being ready, sorted. changed lists the groups
// whose replica has changed since the last call. local returns the status of this node's replica of
// a group. wasReady says whether the node has been ready before.
//
// noLeader is set only while the node has not been ready yet. It says that some replica knows no
// leader, and so cannot tell whether it is behind.
func (t *LagTracker) Update(
	changed []wire.GroupID,
	local func(wire.GroupID) (multiraft.GroupStatus, bool),
	wasReady bool,
) (behind []wire.GroupID, noLeader bool) {
	for _, id := range changed {
		if _, known := t.behindSince[id]; !known {
			t.behindSince[id] = time.Time{}
		}
	}

	// A group that is not put into watched is dropped until it changes again.
	watched := map[wire.GroupID]time.Time{}
	for id, since := range t.behindSince {
		s, _ := local(id)
		if t.ignores(&s) {
			continue
		}
		isNewGroup := t.newCluster && s.Term == 0
		switch {
		case slices.Contains(s.Behind, t.self):
			if since.IsZero() {
				since = time.Now()
			}
			watched[id] = since
			if !wasReady || time.Since(since) >= laggingElections*t.electionTimeout {
				behind = append(behind, id)
			}
		case s.Leader == wire.NoNode && !wasReady && !isNewGroup:
			// A node that has not been ready yet waits until the replica knows a leader. A new
			// group at the cluster's first start is exempt.
			watched[id] = since
			noLeader = true
		}
	}
	t.behindSince = watched
	slices.Sort(behind)
	return behind, noLeader
}

// ignores reports whether a replica has no effect on the node's readiness.
func (t *LagTracker) ignores(s *multiraft.GroupStatus) bool {
	if s.Err != nil || !s.Members.IsVoter(t.self) {
		return true
	}
	// Waiting does not help a group that has had no leader for long. SteadyTicks counts the ticks
	// since s.Leader last changed.
	return s.Leader == wire.NoNode && s.SteadyTicks > t.leaderlessTicks
}
