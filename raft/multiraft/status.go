package multiraft

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// GroupStatus describes this node's replica of one group. "Here" means on this node.
//
// Only the replica's worker may touch its Raft core. In each pass of its loop (a turn) the worker
// publishes what it sees there, and a status is put together from those values. So a status is as
// old as the worker's last turn.
//
// A replica is out of service after a fault, for example when it is quarantined. A replica sleeps
// while its group is idle, and then neither ticks nor sends messages.
type GroupStatus struct {
	ID   wire.GroupID
	Role raft.Role
	// Leader is NoNode when unknown.
	Leader wire.NodeID
	Term   wire.Term
	// Commit is the last index that is committed and durable here, Applied the last one that the
	// machine has applied.
	Commit  wire.Index
	Applied wire.Index
	// CommitBound is, at a leader, the last index that any replica may have committed under it. A
	// follower can commit a command and acknowledge it before the leader does. So the leader's
	// machine has all those commands only once Applied has reached CommitBound. Unlike a
	// linearizable read, that does not prove that the node still leads. It is never below Commit.
	CommitBound wire.Index
	// Voters and Learners are the members, sorted and immutable. In a joint configuration, Outgoing
	// are the previous voters, whose majority is needed too.
	Voters   []wire.NodeID
	Learners []wire.NodeID
	Outgoing []wire.NodeID
	// Members is the whole membership, with the index of the change that made it.
	Members wire.Membership
	// SteadyTicks is the number of ticks since this node learned that Leader leads the group. A
	// tick is one heartbeat interval.
	SteadyTicks int
	// Snapshot is the index of the newest snapshot here, 0 for none.
	Snapshot wire.Index
	// Refusing lists the peers whose latest answer was that they do not serve the group. The slice
	// is sorted and immutable.
	Refusing []wire.NodeID
	// Unfit lists the followers that decline to become leader. It is set only if the group is led
	// here. The slice is immutable.
	Unfit []wire.NodeID
	// Behind are the members that await a snapshot, or lack an old entry. An entry is old if the
	// leader applied it several election timeouts ago, or 64 MiB of log ago. A follower can list
	// only itself. A leader also lists the followers whose logs are behind. The slice is immutable.
	Behind []wire.NodeID
	// WaitingBytes is the total size of the commands and requests that are waiting at this replica.
	WaitingBytes int64
	// Err is the fault for which the replica is quarantined, or nil.
	Err error
	// Stuck explains why the replica makes no progress, or is nil. It is set in two cases:
	//   - In any role, a call of the state machine does not return. The error names the method.
	//   - The group is led here, and either no entry is applied although some are waiting, or
	//     commands are refused for lack of space.
	Stuck error
	// Condition says whether the replica can serve and lead.
	Condition Condition
	// LeftBehind is set while the replica is out of service and its group continues under a leader
	// on another node.
	LeftBehind bool
	// Asleep is set while the replica sleeps. It then has a leader and has applied everything.
	Asleep bool
}

// Status returns the status of every replica on this node, sorted by group id. It takes no lock
// that the workers take.
func (e *Engine) Status() []GroupStatus {
	var all []GroupStatus
	e.groups.Range(func(_, v any) bool {
		all = append(all, v.(*group).status())
		return true
	})
	return byID(all)
}

// Awake is Status without the replicas that sleep, and spends no time on those. It includes every
// replica that is quarantined, stuck or leaderless, or whose indexes move.
//
// Awake does not reliably show that the log is out of disk space, because that wakes only the
// leaders, and only for a moment. Use DiskErr for that.
func (e *Engine) Awake() []GroupStatus {
	var all []GroupStatus
	// includes sleeping replicas, whose machines still serve stale reads
	stuck := e.calls.stuckNow()
	for id := range stuck {
		if s, ok := e.GroupStatus(id); ok {
			all = append(all, s)
		}
	}
	for key := range e.awake.Range {
		g := key.(*group)
		// Skip a replica that was listed above as stuck. Also skip one that was removed or replaced
		// and is still in the set, for which lookup returns something else than g.
		if _, listed := stuck[g.id]; !listed && e.lookup(g.id) == g {
			all = append(all, g.status())
		}
	}
	return byID(all)
}

func byID(all []GroupStatus) []GroupStatus {
	slices.SortFunc(all, func(a, b GroupStatus) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// GroupStatus returns the status of one group and whether it is here.
func (e *Engine) GroupStatus(id wire.GroupID) (GroupStatus, bool) {
	g := e.lookup(id)
	if g == nil {
		return GroupStatus{}, false
	}
	return g.status(), true
}

// HasApplied reports whether the replica of group id is in service, and has applied index. It costs
// much less than GroupStatus.
func (e *Engine) HasApplied(id wire.GroupID, index wire.Index) bool {
	g := e.lookup(id)
	return g != nil && g.fault.Load() == nil && wire.Index(g.applied.Load()) >= index
}

func (g *group) status() GroupStatus {
	v, leaderSinceTick := g.view.Load(), g.leaderSince.Load()
	applied := wire.Index(g.applied.Load()) // read before commit, so that Commit >= Applied
	s := GroupStatus{
		ID:           g.id,
		Role:         v.role,
		Leader:       v.leader,
		Term:         v.term,
		Applied:      applied,
		Commit:       wire.Index(g.commit.Load()),
		Members:      v.members,
		SteadyTicks:  int(g.e.ticks.Load() - leaderSinceTick),
		Voters:       v.members.Voters,
		Learners:     v.members.Learners,
		Outgoing:     v.members.Outgoing,
		WaitingBytes: g.bytes.Load(),
	}
	s.CommitBound = max(s.Commit, wire.Index(g.commitBound.Load()))
	s.Snapshot, s.Asleep = wire.Index(g.snapshot.Load()), g.asleep.Load()
	s.Condition = g.condition()
	if fault := g.fault.Load(); fault != nil {
		s.Err, s.Asleep = fault, false
		s.LeftBehind = g.isLeftBehind()
	}

	peers := g.unhealthyPeers()
	s.Refusing = peers.refusing
	s.Unfit = peers.unfit
	s.Behind = peers.behind
	if call, stuck := g.e.calls.stuckNow()[g.id]; stuck {
		s.Stuck = g.errorf(wire.CodeTimeout, "the state machine has been stuck in %s for %v", call.Method, call.For)
	} else if v.role == raft.Leader {
		s.Stuck = g.whyStuck()
	}
	return s
}

// isLeftBehind reports whether a heartbeat has reached g, which is out of service, within the last
// outvotedElections election timeouts. A leader without a majority soon steps down, so heartbeats
// show that the group goes on.
func (g *group) isLeftBehind() bool {
	heardAt := g.lastHeartbeatTick.Load()
	if heardAt == 0 { // no heartbeat has come since the fault
		return false
	}
	ticksAgo := uint32(g.e.ticks.Load()) - heardAt
	return ticksAgo <= uint32(outvotedElections*g.e.cfg.electionTicks())
}

// watchProgress updates noProgressTicks, which is the number of consecutive ticks in which a leader
// had unapplied entries and its state machine did nothing.
func (g *group) watchProgress() {
	applied := g.applied.Load()
	entriesWait := false
	// progressCount reads a counter that a machine may raise during a long call. So the sum changes
	// if an entry was applied, or if the machine is still at work on one.
	progress := applied + g.progressCount()
	if g.view.Load().role == raft.Leader && progress == g.lastProgress {
		_, last := g.e.cfg.Log.Bounds(g.id)
		entriesWait = uint64(last) > applied
	}
	g.lastProgress = progress
	if entriesWait {
		g.noProgressTicks.Add(1)
	} else {
		g.noProgressTicks.Store(0)
	}
}

// whyStuck returns why a group led here makes no progress, or nil. With a healthy majority, an
// entry is applied in less than two election timeouts, so a longer wait counts as stuck.
func (g *group) whyStuck() error {
	idleTicks := g.noProgressTicks.Load()
	switch {
	case g.logFull():
		return g.errorf(wire.CodeStorage, "the log has no space")
	case g.noSpace.Load():
		return g.errorf(wire.CodeStorage, "the state machine has no space")
	case int(idleTicks) > 2*g.e.cfg.electionTicks():
		return g.errorf(wire.CodeTimeout, "nothing applied for %v although entries are waiting",
			time.Duration(idleTicks)*g.e.cfg.Heartbeat)
	}
	return nil
}

// Feed collects the ids of the groups whose status has changed, so that its reader need not list
// all groups. It is safe for concurrent use.
//
// A group is added to the feed when its replica is added or removed, and when Role, Leader, Term,
// Members, Snapshot, Refusing, Behind, Err or Asleep of its GroupStatus changes. The feed has the
// id before the engine emits its Event for that change. A group that is awake is also added within
// a tick of a change of its Condition. The other fields are not tracked: poll Engine.Awake
// for them.
type Feed struct {
	e       *Engine
	changed chan struct{}
	mu      sync.Mutex
	ids     map[wire.GroupID]struct{}
}

// Follow returns a new feed. Its first Take returns every group.
func (e *Engine) Follow() *Feed {
	f := &Feed{e: e, changed: make(chan struct{}, 1)}
	e.feeds.Store(f, nil)
	for id := range e.groups.Range {
		f.add(id.(wire.GroupID))
	}
	return f
}

// Take returns the groups that changed since the last call, each once, by rising id. Read their
// status afterwards.
func (f *Feed) Take() []wire.GroupID {
	f.mu.Lock()
	ids := f.ids
	f.ids = nil
	f.mu.Unlock()
	return slices.Sorted(maps.Keys(ids))
}

// Changed returns a channel that receives when there may be something to Take. It is never closed.
func (f *Feed) Changed() <-chan struct{} { return f.changed }

// Close stops the collection of ids. It need not be called for a feed that lives as long as
// its engine.
func (f *Feed) Close() { f.e.feeds.Delete(f) }

func (f *Feed) add(id wire.GroupID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ids == nil {
		f.ids = map[wire.GroupID]struct{}{}
		syncutil.Notify(f.changed)
	}
	f.ids[id] = struct{}{}
}

// changed adds g to every feed. Call it after the change is visible in g.status.
func (g *group) changed() {
	for f := range g.e.feeds.Range {
		f.(*Feed).add(g.id)
	}
}

func oneIf(b bool) int64 {
	if b {
		return 1
	}
	return 0
}

// Totals counts the replicas of a node. The figures are read one after the other, so they may
// disagree during a change.
type Totals struct {
	// Groups counts all replicas. Leaderless counts those in service that know no leader.
	Groups, Led, Leaderless, Asleep, Quarantined int
}

// Totals returns the totals in constant time.
func (e *Engine) Totals() Totals {
	c := &e.stats
	t := Totals{
		Groups:      int(c.groups.Load()),
		Led:         int(c.led.Load()),
		Asleep:      int(c.asleep.Load()),
		Quarantined: int(c.quarantined.Load()),
	}
	t.Leaderless = max(t.Groups-t.Quarantined-int(c.withLeader.Load()), 0)
	return t
}
