package multiraft

import (
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file decides when a replica is behind. A healthy follower always lacks the very latest
// entries, so those must not count. The leader therefore keeps a required index, which trails its
// own applied index, and a replica is behind if it lacks that index. Status, readiness, promotions,
// removals and hand-overs all use this one definition.
//
// An entry is required if the leader has applied it, and one of these rules holds:
//
//  1. The leader applied it long enough ago. Time is divided into periods of behindElections
//     election timeouts. An entry that is applied in one period becomes required at the end of
//     the next.
//  2. At least behindBytes of log follow it.
//  3. It has been compacted out of the leader's log, and a follower lacks it. That follower awaits
//     a snapshot.
//
// The leader compares the required index with the match index of each follower, which is how far
// that follower's log is known to agree with its own. It also sends the required index with
// heartbeats and appends, and each follower compares it with what its own machine has applied. A
// command that is slow on all replicas makes none of them behind, because the leader has not
// applied it either.
//
// In the code, g.snaps is the group's state for snapshots and log compaction, and g.snaps.applied
// is its copy of the applied index. g.unhealthyPeers().behind is the published list of the members
// that are behind.

// requiredTracker holds the required index. Followers maintain it too, because they may lead next.
// Only the group's worker uses it.
type requiredTracker struct {
	index wire.Index
	// next is the applied index at the start of the current period. It becomes required at the end
	// of the period.
	next wire.Index
}

// tickRequiredIndex is called on each tick. It advances the required index, and publishes which
// members are behind. It also releases a compaction of the log that was held back for a follower.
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
		// Tell the core the last committed entry that was handed to the state machine. Until the
		// next tick, the core treats a learner that has this entry as caught up, however many
		// entries have come since.
		g.core.SetRecent(g.handedOut)
	}
	g.publishBehind()
	g.releaseCompaction()
}

// releaseCompaction asks for a compaction of the log that was held back so that a follower finds
// the entries after its snapshot. It does so once no snapshot is being sent and nobody is behind.
func (g *group) releaseCompaction() {
	s := &g.snaps
	if s.followerCatchingUp && len(s.sends) == 0 && len(g.unhealthyPeers().behind) == 0 {
		s.followerCatchingUp = false
		s.compact = true
	}
}

// compactedPastFollower returns the last compacted index of the leader's log if some follower lacks
// it, or else 0.
//
// It looks at the match indexes, instead of waiting until the core asks for a snapshot for that
// follower. The core asks only after the follower has answered. A node that has just started would
// have declared itself ready by then.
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
		yetToAnswer := newLeader && match == 0
		if match < g.required.index && !yetToAnswer {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// publishBehind makes the current list of members that are behind visible to other goroutines.
func (g *group) publishBehind() {
	if now, published := g.membersBehind(), g.unhealthyPeers(); !slices.Equal(now, published.behind) {
		published.behind = now
		g.publishUnhealthy(published)
	}
}

func carriesRequiredIndex(m *wire.Message) bool {
	return m.Type == wire.MsgHeartbeat || m.Type == wire.MsgAppend
}

// attachRequiredIndex writes the required index into a leader's message.
//
// It also tells the receiver if the snapshot that is being sent to it has become urgent, because
// the log has grown too much meanwhile (yield.go). An urgent transfer is not slowed down in favour
// of other work. markUrgent notes at this node that there is such a transfer.
func (g *group) attachRequiredIndex(m *wire.Message) {
	// In heartbeats and appends, the field Hint carries the required index.
	m.Hint = g.required.index
	if g.snaps.isUrgent(m.To) {
		m.SetSnapshotUrgent()
		g.e.markUrgent()
	}
}

// receiveRequiredIndex reads what attachRequiredIndex has written into m, after the core has
// accepted m. It runs before the sender is published as the leader. So a status that names a leader
// is also up to date on whether the replica is behind. A Hint of 0 names no index.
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
