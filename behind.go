package flotilla

import (
	"slices"
	"time"

	"flotilla/raft/wire"
)

// laggingElections is for how many election timeouts a replica must stay behind before it makes a
// ready node unready. A burst of writes can put some replica on every node behind for a moment, and
// must not make all nodes unready.
const laggingElections = 10

// lagTracker finds the groups that keep this node from being ready, because its replica votes there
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
type lagTracker struct {
	self NodeID
	// firstStart says that this is the cluster's first start, so a group without a term has no
	// history to be behind on.
	firstStart      bool
	election        time.Duration
	leaderlessTicks int // after this many ticks without a leader, a group is not waited for
	// since has the groups that are being watched, and when each was first seen behind. The time is
	// zero for a group that has yet to hear from its leader.
	since map[GroupID]time.Time
}

// update returns the groups that keep the node from being ready, sorted. changed are the groups
// whose replica has changed since the last call, local returns the status of a replica, and ready
// says whether the node has been ready before.
//
// noLeader is set only while the node has not been ready yet. It says that some replica knows no
// leader, and so cannot tell whether it is behind. A new group at the cluster's first start does
// not count.
func (t *lagTracker) update(
	changed []GroupID,
	local func(GroupID) (GroupStatus, bool),
	ready bool,
) (behind []GroupID, noLeader bool) {
	for _, id := range changed {
		if _, known := t.since[id]; !known {
			t.since[id] = time.Time{}
		}
	}

	watched := map[GroupID]time.Time{}
	for id, since := range t.since {
		switch s, _ := local(id); {
		case s.Err != nil || !s.Members.IsVoter(t.self):
			// Only a voter that is in service counts.
		case s.Leader == wire.NoNode && s.SteadyTicks > t.leaderlessTicks:
			// The group has had no leader for long. Waiting for it would not help.
		case slices.Contains(s.Behind, t.self):
			if since.IsZero() {
				since = time.Now()
			}
			watched[id] = since
			if !ready || time.Since(since) >= laggingElections*t.election {
				behind = append(behind, id)
			}
		case s.Leader == wire.NoNode && !ready && (s.Term > 0 || !t.firstStart):
			watched[id] = since
			noLeader = true
		}
	}
	t.since = watched
	slices.Sort(behind)
	return behind, noLeader
}
