package multiraft

import (
	"maps"
	"slices"
	"sync"

	"flotilla/internal/bell"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// Feed names the groups whose status has changed, so that its reader need not list them all. It is safe for concurrent use.
//
// A group is named when its replica is added or removed, and when Role, Leader, Term, Members, Snapshot, Refusing, Err or Asleep
// of its GroupStatus changes. That happens before the event is emitted. If it is awake, it is also named within a tick of a change of its
// Condition. For the other fields, see Engine.Awake.
type Feed struct {
	e       *Engine
	changed chan struct{}
	mu      sync.Mutex
	ids     map[wire.GroupID]struct{}
}

// Follow returns a new feed. Its first Take names every group.
func (e *Engine) Follow() *Feed {
	f := &Feed{e: e, changed: make(chan struct{}, 1)}
	e.feeds.Store(f, nil)
	for id := range e.groups.Range {
		f.add(id.(wire.GroupID))
	}
	return f
}

// Take returns the groups that changed since the last call, each once, by rising id. Read their status afterwards.
func (f *Feed) Take() []wire.GroupID {
	f.mu.Lock()
	ids := f.ids
	f.ids = nil
	f.mu.Unlock()
	return slices.Sorted(maps.Keys(ids))
}

// Changed returns a channel that receives when there may be something to Take. It is never closed.
func (f *Feed) Changed() <-chan struct{} { return f.changed }

// Close ends the feed. A feed that lives as long as its engine needs no Close.
func (f *Feed) Close() { f.e.feeds.Delete(f) }

func (f *Feed) add(id wire.GroupID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ids == nil {
		f.ids = map[wire.GroupID]struct{}{}
		bell.Ring(f.changed)
	}
	f.ids[id] = struct{}{}
}

// changed names g in every feed. Call it after the change is visible in g.status.
func (g *group) changed() {
	for f := range g.e.feeds.Range {
		f.(*Feed).add(g.id)
	}
}

// publish replaces g's view, keeps the totals, and wakes the members that may rely on the old view. Only g's worker calls it.
func (g *group) publish(v *view) {
	if v.leader != g.view.Load().leader {
		g.steadySince.Store(g.e.ticks.Load())
	}
	v.tenure = g.tenureAfter(g.view.Load(), v)
	old := g.view.Swap(v)
	if g.rest.slept {
		g.rest.slept = false
		g.e.beacons.alarm(g)
	}
	if v.members.Index != old.members.Index {
		g.e.beacons.share(g, v.members.Members())
	}
	g.e.stats.led.Add(oneIf(v.role == raft.Leader) - oneIf(old.role == raft.Leader))
	g.e.stats.withLeader.Add(oneIf(v.leader != wire.NoNode) - oneIf(old.leader != wire.NoNode))
	g.changed()
}

// publishSnapshot shows the newest snapshot in g's status.
func (g *group) publishSnapshot() {
	if at := uint64(g.snaps.newest); g.snapshot.Swap(at) != at {
		g.changed()
	}
}

func oneIf(b bool) int64 {
	if b {
		return 1
	}
	return 0
}

// Totals counts the replicas of a node. The figures are read one after the other, so they may disagree during a change.
type Totals struct {
	// Groups counts all replicas. Leaderless counts those in service that know no leader.
	Groups, Led, Leaderless, Asleep, Quarantined int
}

// Totals returns the totals in constant time.
func (e *Engine) Totals() Totals {
	c := &e.stats
	t := Totals{Groups: int(c.groups.Load()), Led: int(c.led.Load()), Asleep: int(c.asleep.Load()), Quarantined: int(c.quarantined.Load())}
	t.Leaderless = max(t.Groups-t.Quarantined-int(c.withLeader.Load()), 0)
	return t
}
