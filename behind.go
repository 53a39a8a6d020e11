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

// lagTracker finds the groups in which this node votes and is behind, as far as they keep it from
// being ready. It visits only those that have changed or whose state is uncertain.
type lagTracker struct {
	self NodeID
	// this is the cluster's first start, so a group without a term has no history
	firstStart      bool
	election        time.Duration
	leaderlessTicks int // leaderlessElections in ticks
	// when each was first seen behind; zero for one that has yet to hear from its leader
	since map[GroupID]time.Time
}

// update returns those groups. Before the node is ready, noLeader says that some replica knows no
// leader, and so cannot tell.
func (c *lagTracker) update(
	changed []GroupID,
	local func(GroupID) (GroupStatus, bool),
	ready bool,
) (behind []GroupID, noLeader bool) {
	for _, id := range changed {
		if _, known := c.since[id]; !known {
			c.since[id] = time.Time{}
		}
	}

	uncertain := map[GroupID]time.Time{}
	for id, since := range c.since {
		switch s, _ := local(id); {
		case s.Err != nil || !s.Members.IsVoter(c.self):
		case s.Leader == wire.NoNode && s.SteadyTicks > c.leaderlessTicks:
			// the group has stopped, and waiting does not fix that
		case slices.Contains(s.Behind, c.self):
			if since.IsZero() {
				since = time.Now()
			}
			uncertain[id] = since
			if !ready || time.Since(since) >= laggingElections*c.election {
				behind = append(behind, id)
			}
		case s.Leader == wire.NoNode && !ready && (s.Term > 0 || !c.firstStart):
			uncertain[id], noLeader = since, true
		}
	}
	c.since = uncertain
	slices.Sort(behind)
	return behind, noLeader
}
