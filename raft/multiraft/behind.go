package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// A replica is behind if it lacks its group's required index. That is the only definition: status,
// readiness, promotions, removals and hand-overs all follow it. An entry is required if the leader
// has applied it, and one of these holds:
//
//   - The leader applied it long enough ago. The age is checked every behindElections election
//     timeouts, so the delay is between one and two such periods.
//   - behindBytes of log follow it.
//   - It has left the leader's log, and a follower lacks it. That follower awaits a snapshot.
//
// The leader compares the index with the logs of its followers. It also sends it with heartbeats
// and appends, and each follower compares it with its own machine. A command that is slow on all
// replicas puts none behind, because the leader has not applied it either.

// requiredTracker computes the required index. Followers maintain it too, because they may lead
// next. Owner: the worker.
type requiredTracker struct {
	index wire.Index
	// next is the applied index at the start of the current period. It becomes required at the end
	// of the period.
	next wire.Index
}

// tickRequiredIndex advances the required index, and publishes which members are behind. Once no
// follower is catching up any more, it asks for the compaction that was held back for them.
func (g *group) tickRequiredIndex() {
	required := &g.required
	applied := g.snaps.applied
	// The rule of age. requiredTicks counts the ticks of the current period.
	g.sleep.requiredTicks++
	if int(g.sleep.requiredTicks) >= behindElections*g.e.cfg.electionTicks() {
		required.index = max(required.index, required.next)
		required.next = applied
		g.sleep.requiredTicks = 0
	}
	// The two rules about the log, which only the leader applies.
	if g.view.Load().role == raft.Leader {
		byLog := max(g.snaps.log.before(behindBytes), g.compactedPastFollower())
		required.index = max(required.index, min(applied, byLog))
		// handedOut is the last entry that was passed on to be applied.
		g.core.SetRecent(g.handedOut)
	}
	g.publishBehind()
	// Compact once no snapshot is being sent and no member is behind.
	if s := &g.snaps; s.followerCatchingUp && len(s.sends)+len(g.unhealthyPeers().behind) == 0 {
		s.followerCatchingUp, s.compact = false, true
	}
}

// compactedPastFollower returns the last index that has left the leader's log if a follower lacks
// it, or else 0. The core asks for a snapshot only after the follower has answered, and by then a
// node that has just started would have called itself ready.
func (g *group) compactedPastFollower() wire.Index {
	for _, match := range g.core.Matches() {
		// A follower that has all applied entries cannot lack a compacted one.
		if match < g.snaps.applied {
			if first, _ := g.e.cfg.Log.Bounds(g.id); match+1 < first {
				return first - 1
			}
		}
	}
	return 0
}

// isBehind reports whether this replica's machine lacks the required index.
func (g *group) isBehind() bool { return wire.Index(g.applied.Load()) < g.required.index }

// membersBehind returns the members that this replica knows to be behind.
func (g *group) membersBehind() (nodes []wire.NodeID) {
	if g.isBehind() {
		nodes = append(nodes, g.e.cfg.Self)
	}
	// A new leader knows nothing of a follower's log until the follower has answered.
	newLeader := g.e.ticks.Load()-g.leaderSince.Load() < int64(g.e.cfg.electionTicks())
	for node, match := range g.core.Matches() {
		if match < g.required.index && (match != 0 || !newLeader) {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

func (g *group) publishBehind() {
	if now, published := g.membersBehind(), g.unhealthyPeers(); !slices.Equal(now, published.behind) {
		published.behind = now
		g.publishUnhealthy(published)
	}
}

func carriesRequiredIndex(m *wire.Message) bool {
	return m.Type == wire.MsgHeartbeat || m.Type == wire.MsgAppend
}

// attachRequiredIndex writes the required index into a leader's message, and whether the snapshot
// for its receiver is urgent.
func (g *group) attachRequiredIndex(m *wire.Message) {
	// In heartbeats and appends, the field Hint carries the required index.
	m.Hint = g.required.index
	if g.snaps.isUrgent(m.To) {
		m.SetSnapshotUrgent()
		g.e.markUrgent()
	}
}

// receiveRequiredIndex reads what attachRequiredIndex has written from a message that the core has
// accepted. It runs before the sender is published as the leader, so a status that names a leader
// also says whether the replica is behind. Leaders before release 0.4 send no required index.
func (g *group) receiveRequiredIndex(m *wire.Message) {
	if m.Term < g.view.Load().term {
		return
	}
	if m.SnapshotUrgent() {
		g.e.markUrgent()
	}
	if m.Hint != 0 && m.Hint != g.required.index {
		g.required.index = m.Hint
		g.publishBehind()
	}
}
