package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file decides when a replica is behind. A healthy follower always lacks the very latest
// entries, so those must not count. The leader therefore keeps a required index, which trails its
// own applied index, and a replica is behind if it lacks that index. That is the only definition:
// status, readiness, promotions, removals and hand-overs all follow it.
//
// An entry is required if the leader has applied it, and one of these holds:
//
//   - The leader applied it long enough ago. The age is checked every behindElections election
//     timeouts, so the delay is between one and two such periods.
//   - At least behindBytes of log follow it.
//   - It has been compacted out of the leader's log, and a follower lacks it. That follower awaits
//     a snapshot.
//
// The leader compares the required index with the match index of each follower, which is how far
// that follower's log is known to agree. It also sends the required index with heartbeats and
// appends, and each follower compares it with what its own machine has applied. A command that is
// slow on all replicas puts none behind, because the leader has not applied it either.

// requiredTracker holds the required index. Followers maintain it too, because they may lead next.
// Only the group's worker uses it.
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
	// Apply the first rule, about the age of entries. requiredTicks counts the ticks of the
	// current period.
	g.sleep.requiredTicks++
	if int(g.sleep.requiredTicks) >= behindElections*g.e.cfg.electionTicks() {
		required.index = max(required.index, required.next)
		required.next = applied
		g.sleep.requiredTicks = 0
	}
	// Only the leader applies the other two rules. log.before returns an index that at least
	// behindBytes of log follow.
	if g.view.Load().role == raft.Leader {
		byLog := max(g.snaps.log.before(behindBytes), g.compactedPastFollower())
		required.index = max(required.index, min(applied, byLog))
		// Tell the core the last committed entry that was handed out to be applied. Until the next
		// tick, a learner that has this entry counts as caught up, however many entries have
		// come since.
		g.core.SetRecent(g.handedOut)
	}
	g.publishBehind()
	// followerCatchingUp has held back the compaction of the log, so that a follower can continue
	// from its snapshot. Ask for the compaction once no snapshot is being sent and no member
	// is behind.
	if s := &g.snaps; s.followerCatchingUp && len(s.sends)+len(g.unhealthyPeers().behind) == 0 {
		s.followerCatchingUp, s.compact = false, true
	}
}

// compactedPastFollower returns the last compacted index of the leader's log if some follower lacks
// it, or else 0.
//
// It does not wait until the core asks for a snapshot for that follower. The core does so only
// after the follower has answered, and by then a node that has just started would have called
// itself ready.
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
	// A new leader has a match index of 0 for a follower until the follower has answered. During
	// its first election timeout, such a follower does not count as behind.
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

// attachRequiredIndex writes the required index into a leader's message. It also marks the message
// if a snapshot is being sent to its receiver and has become urgent, because the log has grown too
// much meanwhile (yield.go). markUrgent records the same for this node.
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
// also says whether the replica is behind. A Hint of 0 is ignored, because leaders before release
// 0.4 send no required index.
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
