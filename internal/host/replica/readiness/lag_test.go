package readiness

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// A node that restarts is unready until it has caught up. One that is ready tolerates a short lag.
func TestReplicaThatIsBehindBlocksReadiness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := LagTracker{self: 3, electionTimeout: time.Second, behindSince: map[wire.GroupID]time.Time{}}
		s := multiraft.GroupStatus{ID: 1, Members: wire.Membership{Voters: []wire.NodeID{1, 2, 3}}}
		for i, step := range []struct {
			after                   time.Duration
			leader, behind          wire.NodeID
			ready, blocks, noLeader bool
		}{
			{noLeader: true},
			{leader: 1, behind: 3, blocks: true},
			{leader: 3, behind: 2},
			{leader: 1, behind: 3, ready: true},
			{after: 10 * time.Second, leader: 1, behind: 3, ready: true, blocks: true},
			{behind: 3, ready: true, blocks: true},
			{leader: 1, ready: true},
		} {
			time.Sleep(step.after)
			s.Leader, s.Behind = step.leader, []wire.NodeID{step.behind}
			behind, noLeader := c.Update([]wire.GroupID{1}, func(wire.GroupID) (multiraft.GroupStatus, bool) { return s, true }, step.ready)
			if len(behind) > 0 != step.blocks || noLeader != step.noLeader {
				t.Errorf("step %d: behind in %v, unheard %v", i, behind, noLeader)
			}
		}
	})
}
