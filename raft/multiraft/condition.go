package multiraft

import (
	"slices"
	"time"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Condition says whether a replica can serve and whether it can lead. Reads, watches, hand-overs of
// the leadership, health checks and status all use it, so they cannot disagree. It is about the
// replica alone, so a Fit replica may still know no leader.
//
// The conditions are ordered from worst to best, and each of HasState, Serves and CanLead is a
// threshold in that order.
//
// The condition Replaying protects clients from going back in time. After a start, the state
// machine may hold an older state than clients have already seen at this node. So the replica notes
// the last command that it may have applied before the start (group.replayTo), and shows no state
// until it has applied that command again.
type Condition uint8

// These are the conditions. If several apply, the replica has the one that is listed first.
const (
	// Absent says that the node has no replica of the group.
	Absent Condition = iota
	// OutOfService says that the replica has been stopped after a fault (quarantined).
	OutOfService
	// Replaying says that the machine may lack commands that this node has shown to clients before,
	// as after a start.
	Replaying
	// Stalled says that the disk hangs, is full or has failed, so nothing new is applied.
	Stalled
	// Stuck says that a call of the machine makes no progress while commands wait behind it, or
	// that a read of the machine's file hangs.
	Stuck
	// Slow says that one write to the log after another takes a large part of an election timeout.
	Slow
	// Fit says that nothing is wrong.
	Fit
)

// String returns the condition in words.
func (c Condition) String() string {
	return [...]string{"absent", "out of service", "replaying", "stalled", "stuck", "slow", "fit"}[c]
}

// HasState reports whether the machine's state may be shown to a client that accepts stale data.
func (c Condition) HasState() bool { return c > Replaying }

// Serves reports whether the replica applies what its group commits. A caller should wait for
// changes at this replica only if it does.
func (c Condition) Serves() bool { return c >= Slow }

// CanLead reports whether the replica is fit to be the leader. An unfit replica hands the
// leadership to a fit one, and does not take it back.
func (c Condition) CanLead() bool { return c == Fit }

// Condition returns the condition of this node's replica of group id. It takes no lock and does not
// wake the group.
func (e *Engine) Condition(id wire.GroupID) Condition {
	if g := e.lookup(id); g != nil {
		return g.condition()
	}
	return Absent
}

func (g *group) condition() Condition {
	if g.fault.Load() != nil {
		return OutOfService
	}
	// replayTo is the last command that this replica may have applied before its start. A replica
	// that has applied nothing at all counts as replaying too.
	if g.applied.Load() < max(g.replayTo.Load(), 1) {
		return Replaying
	}
	return g.localCondition()
}

// localCondition is like condition, but ignores how far the machine has applied, and whether the
// replica is out of service. It returns Stalled, Stuck, Slow or Fit.
func (g *group) localCondition() Condition { return g.conditionWithin(g.e.cfg.ElectionTimeout) }

// conditionWithin is localCondition for a caller who allows a write to the log the given time.
func (g *group) conditionWithin(writeLimit time.Duration) Condition {
	switch {
	case g.e.halted.Load() || g.diskErrWithin(writeLimit) != nil:
		return Stalled
	case blocksApplier(g.e.calls.stuckNow()[g.id].Method):
		// A call of this group's machine hangs, and keeps commands from being applied. If no call
		// hangs, Method is empty and this case does not apply.
		return Stuck
	case g.e.slowness.slow.Load():
		return Slow
	}
	return Fit
}

// maxIdleTail bounds how many entries without commands replayTarget skips at the end of the log.
// Each election leaves one such entry.
const maxIdleTail = 16

// replayTarget returns how far a replica must replay before it may serve again: the highest index
// at which it may have applied a command before this start. known is an index that is known to be
// committed, and last is the end of the log.
//
// The stored commit index lags behind the real one, so any command after known may have been
// applied too. Entries without commands at the end of the log need no replay, because they change
// nothing that a client sees.
func (e *Engine) replayTarget(id wire.GroupID, known, last wire.Index) wire.Index {
	var entries []wire.Entry
	// Walk back from the end of the log, one entry at a time, until an entry has commands.
	for n := 0; last > known && n < maxIdleTail; last, n = last-1, n+1 {
		var err error
		entries, err = e.cfg.Log.Entries(id, entries[:0], last, last+1, 1)
		if err != nil || entries[0].Kind == wire.EntryData {
			break
		}
	}
	return last
}

// trackWritten inspects entries on their way to the log, for two purposes. If there is a command
// among them, it notes that the commit index should be stored before the replica sleeps
// (storeCommit). And if they overwrite entries that the replica was to replay, it lowers replayTo.
// The overwritten entries were never committed, so no client has seen them.
func (g *group) trackWritten(entries []wire.Entry) {
	isCommand := func(e wire.Entry) bool { return e.Kind == wire.EntryData }
	g.sleep.commitUnstored = g.sleep.commitUnstored || slices.ContainsFunc(entries, isCommand)
	if len(entries) > 0 && uint64(entries[0].Index) <= g.replayTo.Load() {
		g.replayTo.Store(uint64(entries[0].Index) - 1)
	}
}

// unfit reports whether g should avoid the leadership. That is so if the node is shutting down
// (draining) or asks for it, if the replica lags far behind its group, or if its condition is not
// Fit.
//
// Replaying counts only while the machine is still at work: the index that it has reported as
// applied (snaps.applied) is below the last one that it was given (handedOut). A replica that has
// applied all it was given is waiting for a leader to commit the rest, so it may as well become
// that leader.
func (w *worker) unfit(g *group) bool {
	return w.draining ||
		(w.e.cfg.AvoidsLeading != nil && w.e.cfg.AvoidsLeading()) ||
		g.isBehind() ||
		!g.localCondition().CanLead() ||
		(g.condition() == Replaying && g.snaps.applied < g.handedOut)
}

// newlyStuck reports whether g has only just become Stuck. If its followers are stuck on the same
// command, they have not had the time to say so yet.
func (g *group) newlyStuck() bool {
	cfg := &g.e.cfg
	// A call counts as stuck after stuckElections election timeouts. Add the time that a follower
	// may take to answer.
	limit := stuckElections*cfg.ElectionTimeout + (responsiveTicks+1)*cfg.Heartbeat
	return g.localCondition() == Stuck && g.e.calls.stuckNow()[g.id].For <= limit
}

// handleCondition acts on g's condition once per tick. If the condition has changed, it notifies
// those who follow the group's status. If this replica is an unfit leader, it hands the
// leadership over.
func (w *worker) handleCondition(g *group) {
	if now := g.condition(); now != g.lastCondition {
		g.lastCondition = now
		g.changed()
	}
	// Publish which followers decline the leadership, if that has changed.
	if now, published := g.core.UnfitFollowers(), g.unhealthyPeers(); !slices.Equal(now, published.unfit) {
		published.unfit = now
		g.publishUnhealthy(published)
	}

	// Tell the core whether this replica is unfit. The answer is also kept in g.sleep, because an
	// unfit replica must go on being ticked.
	g.sleep.unfit = w.unfit(g)
	g.core.SetUnfit(g.sleep.unfit)
	if g.sleep.unfit && g.view.Load().role == raft.Leader {
		w.handOverToFitFollower(g)
	}
}

// handOverToFitFollower starts a transfer of g's leadership, whose replica here is unfit, if there
// is a follower that would do better.
func (w *worker) handOverToFitFollower(g *group) {
	// Do not hand over in the first election timeout of a leadership. A new leader has yet to learn
	// which followers are fit, and its own replay may be about to end.
	if w.e.ticks.Load()-g.leaderSince.Load() < int64(w.e.cfg.electionTicks()) {
		return
	}

	// If a command is slow on every replica, the followers will be stuck a moment later too. A
	// hand-over would not help then, and the command's proposer would lose its result.
	if g.newlyStuck() {
		return
	}

	// Hand over only to a follower that is fit and has all committed entries. Proposals wait during
	// a transfer, so it must be quick.
	to := bestFollower(g.core)
	if to.Node != wire.NoNode && !to.Unfit && uint64(to.Match) >= g.commit.Load() {
		_ = g.core.TransferTo(to.Node) // after an error, the next tick tries again
	}
}
