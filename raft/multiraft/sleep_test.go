package multiraft

import (
	"errors"
	"flag"
	"math"
	"runtime"
	"slices"
	"testing"
	"time"

	"flotilla/raft/wire"
)

var manyGroups = flag.Int("groups", 300, "how many groups the tests of many sleeping groups have")

// sleepCluster is three nodes or more, driven by hand, whose groups node 1 leads at first.
type sleepCluster struct {
	*manualCluster
	t *testing.T
}

func newSleepCluster(t *testing.T, groups int, config func(*Config)) sleepCluster {
	return newSleepClusterOf(t, 3, groups, config)
}

func newSleepClusterOf(t *testing.T, nodes, groups int, config func(*Config)) sleepCluster {
	var ids []wire.GroupID
	for g := range wire.GroupID(groups) {
		ids = append(ids, g+1)
	}
	c := newCluster(t, nodes, ids...)
	c.config = config
	d := sleepCluster{newManualCluster(c), t}
	d.lead(c.nodes[1])
	return d
}

func newSleepingCluster(t *testing.T, groups int) sleepCluster {
	d := newSleepCluster(t, groups, nil)
	d.asleepWithin(6, 1, 2, 3)
	return d
}

func (d sleepCluster) engine(id wire.NodeID) *Engine { return d.c.nodes[id].engine }

// advance ticks all nodes at the same moment, which is the worst case for elections.
func (d sleepCluster) advance(ticks int) {
	for range ticks {
		for id := range wire.NodeID(len(d.c.nodes)) {
			d.engine(id + 1).tick()
		}
		d.settle()
	}
}

func (d sleepCluster) within(ticks int, what string, cond func() bool) {
	d.t.Helper()
	for n := 0; !cond(); n++ {
		if n == ticks {
			d.t.Fatalf("not within %d ticks: %s\n%+v %+v %+v",
				ticks, what, d.engine(1).Totals(), d.engine(2).Totals(), d.engine(3).Totals())
		}
		d.advance(1)
	}
}

func (d sleepCluster) asleepWithin(ticks int, nodes ...wire.NodeID) {
	d.t.Helper()
	d.within(ticks, "all sleep", func() bool {
		return !slices.ContainsFunc(nodes, func(id wire.NodeID) bool {
			return d.engine(id).Totals().Asleep < len(d.c.groups)
		})
	})
}

func (d sleepCluster) takenOverWithin(ticks, groups int) {
	d.t.Helper()
	d.within(ticks, "nodes 2 and 3 take over", func() bool {
		return d.engine(2).Totals().Led+d.engine(3).Totals().Led == groups
	})
}

func (d sleepCluster) wantTerm(term wire.Term) {
	d.t.Helper()
	for _, s := range d.engine(2).Status() {
		if s.Term != term {
			d.t.Fatalf("group %d is in term %d, want %d", s.ID, s.Term, term)
		}
	}
}

func (d sleepCluster) restart(id wire.NodeID) {
	n := d.c.prepare(id)
	d.c.connect(n)
	d.a[n.engine] = &applier{e: n.engine}
}

// write commits a command at node 1 without a tick.
func (d sleepCluster) write(g wire.GroupID) {
	d.t.Helper()
	done := d.propose(d.c.nodes[1], g, "x")
	d.settle()
	if len(done) == 0 || (<-done).err != nil {
		d.t.Fatalf("the write to group %d has not succeeded", g)
	}
}

// cost returns what node 1 does in the given number of ticks.
func (d sleepCluster) cost(ticks int) (visits uint64, frames, messages int) {
	port, before := d.c.nodes[1].transport, d.engine(1).Stats().Visits
	port.mu.record, port.mu.sends = true, nil
	d.advance(ticks)
	for _, s := range port.mu.sends {
		messages += len(s.msgs)
	}
	return d.engine(1).Stats().Visits - before, len(port.mu.sends), messages
}

func TestCostFollowsTheGroupsAwake(t *testing.T) {
	d := newSleepingCluster(t, *manyGroups)
	follower := d.engine(2).Stats()
	if visits, frames, messages := d.cost(50); visits != 0 || frames != 2*50 || messages != 2*50 {
		t.Errorf("50 ticks while idle: %d visits, %d frames, %d messages", visits, frames, messages)
	}

	now := d.engine(2).Stats()
	if now.Visits != follower.Visits || now.Sends != follower.Sends || now.Beacons != follower.Beacons+2*50 {
		t.Errorf("a follower while idle went from %+v to %+v", follower, now)
	}

	d.write(7)
	// In each tick the group is ticked, sends heartbeats and takes the replies.
	if visits, frames, messages := d.cost(10); visits != 3*10 || frames != 4*10 || messages != 4*10 {
		t.Errorf("10 ticks with one group awake: %d visits, %d frames, %d messages", visits, frames, messages)
	}
	if awake := d.engine(2).Awake(); len(awake) != 1 || awake[0].ID != 7 {
		t.Errorf("awake: %+v", awake)
	}
	d.asleepWithin(12, 1, 2, 3)
}

// The figure includes the log in memory, the machines, the recorded events and the buffers of the
// workers.
func TestMemoryOfASleepingReplica(t *testing.T) {
	heap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // pools take two
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	before := heap()
	d := newSleepingCluster(t, *manyGroups)
	each := (heap() - before) / (3 * *manyGroups)
	t.Logf("%d bytes a replica", each)
	if each > 4<<10 {
		t.Error("more than 4 KiB")
	}
	runtime.KeepAlive(d)
}

func TestLossOfTheLeadersNode(t *testing.T) {
	n := *manyGroups
	d := newSleepingCluster(t, n)
	commits := d.engine(2).Stats().Commits
	d.c.net.isolate(1, true)
	d.takenOverWithin(silenceTicks, n)
	d.wantTerm(2) // no vote was split
	if s := d.engine(2).Stats(); s.Led < n/3 || s.Led > 2*n/3 || s.Commits-commits > 20 {
		t.Errorf("node 2 leads %d of %d after %d commits", s.Led, n, s.Commits-commits)
	}

	d.advance(1) // node 1 ticks first here, and so counts the silence from a tick later
	if got := d.engine(1).Totals(); got != (Totals{Groups: n, Leaderless: n}) {
		t.Errorf("the isolated node has %+v", got)
	}

	d.asleepWithin(12, 2, 3)
	d.c.net.isolate(1, false)
	d.asleepWithin(8, 1, 2, 3)
	d.wantTerm(2)
}

func TestLossOfAFollowersNode(t *testing.T) {
	d := newSleepingCluster(t, 5)
	d.c.net.isolate(3, true)
	d.engine(1).HandlePeer(3, wire.PeerDown)
	if visits, _, _ := d.cost(30); visits != 0 {
		t.Errorf("%d visits", visits)
	}
	d.write(1)
	d.asleepWithin(22, 1, 2)
	// a learner sends none
	d.c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool { return m.Type == wire.MsgPreVote })
	d.restart(3)
	d.c.net.isolate(3, false)
	d.asleepWithin(8, 1, 2, 3)
	if len(d.c.nodes[3].machines[1].commands()) != 1 {
		t.Error("node 3 sleeps without the write")
	}
}

func TestSleepersNoticeThatTheLeaderIsGone(t *testing.T) {
	quarantine := func(d sleepCluster) { d.engine(1).Quarantine(1, errors.New("damage")) }
	for name, c := range map[string]struct {
		fault         func(sleepCluster)
		ticks, groups int
	}{
		"quarantined": {quarantine, 40, 1},
		"removed":     {func(d sleepCluster) { d.engine(1).removeGroup(1, func(error) {}) }, 40, 1},
		"wake-up lost": {func(d sleepCluster) {
			d.c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
				b, _ := m.Beacon()
				return b.Wake != 0
			})
			quarantine(d)
		}, 40, 1},
		"halted, last word lost": {func(d sleepCluster) {
			d.c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool { return m.Type == wire.MsgTimeoutNow })
			d.engine(1).halt(errors.New("I/O error"))
		}, silenceTicks, 4},
		"deaf": {func(d sleepCluster) {
			d.c.net.dropIf(func(_, to wire.NodeID, _ *wire.Message) bool { return to == 1 })
		}, silenceTicks + 1, 4},
		"dumb": {func(d sleepCluster) {
			d.c.net.dropIf(func(from, _ wire.NodeID, _ *wire.Message) bool { return from == 1 })
		}, silenceTicks, 4},
		"restarted": {func(d sleepCluster) {
			d.restart(1)
			d.engine(2).tick() // its first beacon then says that it hears them
			d.engine(3).tick()
		}, 1, 4},
		"closing": {func(d sleepCluster) { d.engine(1).beginDrain() }, 1, 4},
	} {
		t.Run(name, func(t *testing.T) {
			d := newSleepingCluster(t, 4)
			c.fault(d)
			d.takenOverWithin(c.ticks, c.groups)
			d.advance(30)
			if d.engine(1).Totals().Led != 4-c.groups {
				t.Errorf("node 1 has %+v", d.engine(1).Totals())
			}
		})
	}
}

func TestOverloadDoesNotDelayTheElectionOfGroup0(t *testing.T) {
	var ids []wire.GroupID
	for g := range wire.GroupID(minOverloadGroups) {
		ids = append(ids, g)
	}
	c := newCluster(t, 3, ids...)
	c.config = func(cfg *Config) { cfg.Workers = 1 }
	d := sleepCluster{newManualCluster(c), t}
	e := d.engine(1)
	e.workers[0].overload.recordTurn(&e.cfg, time.Second)
	for range 2 * e.cfg.electionTicks() {
		e.tick()
		d.settle()
	}
	if s, _ := e.GroupStatus(wire.MetadataGroup); s.Leader != 1 || e.Totals().Led != 1 {
		t.Errorf("group 0 has leader %d, and %d groups are led; want it alone to be led", s.Leader, e.Totals().Led)
	}
}

func TestOverloadedWorkerWithManyGroupsSkipsTicks(t *testing.T) {
	for groups, rounds := range map[int]int{3: 12, minOverloadGroups: 4} {
		d := newSleepCluster(t, groups, func(cfg *Config) { cfg.Workers = 1 })
		for _, g := range d.engine(1).workers[0].groups {
			g.sleep.awakeFor = math.MaxInt32
		}
		framesBesideBeacons := func(ticks int) int {
			before := d.engine(1).Stats().Beacons
			_, frames, _ := d.cost(ticks)
			return frames - int(d.engine(1).Stats().Beacons-before)
		}
		d.engine(1).workers[0].overload.recordTurn(&d.engine(1).cfg, time.Second)
		if frames := framesBesideBeacons(12); frames != 2*rounds {
			t.Errorf("%d groups: %d frames in 12 ticks of overload", groups, frames)
		}
		d.advance(18)
		if frames := framesBesideBeacons(3); frames != 2*3 {
			t.Errorf("%d groups: %d frames in 3 ticks after it", groups, frames)
		}
		d.wantTerm(1)
	}
}

func TestHungWorkerEndsTheBeacons(t *testing.T) {
	d := newSleepingCluster(t, 1)
	before := d.engine(1).Stats().Beacons
	for range 50 {
		d.engine(1).tick()
	}
	if sent := d.engine(1).Stats().Beacons - before; sent != 2*30 {
		t.Errorf("%d beacons without a turn", sent)
	}
}

func TestSleepingLeaderLearnsOfAQuarantine(t *testing.T) {
	d := newSleepingCluster(t, 4)
	d.engine(3).Quarantine(2, errors.New("damage"))
	d.advance(40)
	awake := d.engine(1).Awake()
	if len(awake) != 1 || !slices.Equal(awake[0].Refusing, []wire.NodeID{3}) || d.engine(1).Stats().Wakes != 1 {
		t.Errorf("awake after %d wakes: %+v", d.engine(1).Stats().Wakes, awake)
	}
}

// Placement hands no group to a follower that is considered unfit, so the group would never get its
// preferred leader.
func TestSleepingLeaderLearnsThatAFollowerIsFitAgain(t *testing.T) {
	wantUnfit := func(t *testing.T, d sleepCluster, want ...wire.NodeID) {
		t.Helper()
		d.advance(10)
		if s, _ := d.engine(1).GroupStatus(1); !s.Asleep || !slices.Equal(s.Unfit, want) {
			t.Fatalf("asleep: %v, unfit: %v, want true and %v", s.Asleep, s.Unfit, want)
		}
	}
	withSlowFollower := func(t *testing.T) sleepCluster {
		d := newSleepCluster(t, 1, nil)
		d.engine(3).slowness.slow.Store(true)
		return d
	}
	t.Run("while the group sleeps", func(t *testing.T) {
		d := withSlowFollower(t)
		wantUnfit(t, d, 3)
		d.engine(3).slowness.slow.Store(false)
		wantUnfit(t, d)
	})
	t.Run("between its last reply and the sleep", func(t *testing.T) {
		d := withSlowFollower(t)
		deliver := d.withhold(wire.MsgSleep)
		d.engine(3).slowness.slow.Store(false)
		d.advance(1)
		deliver()
		wantUnfit(t, d)
	})
}

// withhold takes the next two messages of a type off the network, and returns a function that
// delivers them.
func (d sleepCluster) withhold(kind wire.MessageType) (deliver func()) {
	var held []wire.Message
	d.c.net.dropIf(func(_, _ wire.NodeID, m *wire.Message) bool {
		if m.Type == kind {
			held = append(held, *m)
		}
		return m.Type == kind
	})
	d.within(6, "two messages", func() bool { return len(held) == 2 })
	d.c.net.dropIf(nil)
	return func() {
		for _, m := range held {
			d.engine(m.To).HandleMessages(m.From, []wire.Message{m})
		}
	}
}

// The epoch fence drops frames like this when the epoch rises.
func TestLostSleepCausesNoElection(t *testing.T) {
	d := newSleepCluster(t, 1, nil)
	d.withhold(wire.MsgSleep)
	d.asleepWithin(8, 1, 2, 3)
	d.wantTerm(1)
}

func TestSleepThatArrivesAfterItsWakeUp(t *testing.T) {
	d := newSleepCluster(t, 1, nil)
	deliver := d.withhold(wire.MsgSleep)
	d.engine(1).Quarantine(1, errors.New("damage"))
	d.advance(2)
	deliver()
	d.settle()
	d.takenOverWithin(40, 1)
}

func TestLateRepliesDoNotWake(t *testing.T) {
	d := newSleepCluster(t, 1, nil)
	deliver := d.withhold(wire.MsgHeartbeatReply)
	d.asleepWithin(6, 1, 2, 3)
	deliver()
	if visits, _, _ := d.cost(3); visits != 0 {
		t.Errorf("%d visits", visits)
	}
}

func TestSleeperGrantsNoVote(t *testing.T) {
	d := newSleepingCluster(t, 1)
	d.engine(2).HandleMessages(3, []wire.Message{{
		Type:    wire.MsgVote,
		Group:   1,
		From:    3,
		To:      2,
		Term:    2,
		Index:   1,
		LogTerm: 1,
	}})
	d.advance(5)
	d.wantTerm(1)
}

// A new replica starts from the group's first membership, which need not include the
// present leader.
func TestLateLearnerThatDoesNotKnowItsLeader(t *testing.T) {
	c := newCluster(t, 3, 1)
	c.nodes[3].log = newMemLog()
	for _, id := range []wire.NodeID{1, 2} {
		c.nodes[id].log.create(1, wire.Membership{Voters: []wire.NodeID{1, 2}, Learners: []wire.NodeID{3}})
	}

	c.config = func(cfg *Config) { cfg.Promote = func(wire.GroupID, wire.NodeID) bool { return false } }
	d := sleepCluster{newManualCluster(c), t}
	d.lead(c.nodes[1])
	d.write(1)
	d.advance(40)
	c.net.isolate(3, true) // two of its refusals are missing
	d.advance(2)
	c.net.isolate(3, false)
	machine := &recordingMachine{}
	d.engine(3).createGroup(
		GroupConfig{ID: 1, Machine: machine},
		wire.Membership{Voters: []wire.NodeID{2}},
		func(error) {},
	)
	d.within(100, "the learner gets the write", func() bool { return len(machine.commands()) == 1 })
}

func TestSleepingLeaderPromotes(t *testing.T) {
	promote := false
	c := newCluster(t, 3, 1)
	c.config = func(cfg *Config) { cfg.Promote = func(wire.GroupID, wire.NodeID) bool { return promote } }
	for _, n := range c.nodes {
		n.log.create(1, wire.Membership{Voters: []wire.NodeID{1, 2}, Learners: []wire.NodeID{3}})
	}
	d := sleepCluster{newManualCluster(c), t}
	d.lead(c.nodes[1])
	d.asleepWithin(6, 1, 2, 3)
	promote = true
	d.within(2, "node 3 votes", func() bool { return len(d.engine(3).Status()[0].Voters) == 3 })
}

func TestNewGroupsShareCommits(t *testing.T) {
	d := newSleepCluster(t, 0, nil)
	for id := wire.NodeID(1); id <= 3; id++ { // the first campaign finds no other replica
		for g := range wire.GroupID(*manyGroups) {
			cfg := GroupConfig{ID: g + 1, Machine: &recordingMachine{}, Campaign: id == 1}
			d.engine(id).createGroup(cfg, wire.Membership{Voters: []wire.NodeID{1, 2, 3}}, func(error) {})
		}
		d.settle()
	}
	d.within(campaignInterval, "node 1 leads", func() bool { return d.engine(1).Totals().Led == *manyGroups })
	if commits := d.engine(1).Stats().Commits; commits != 3 {
		t.Errorf("%d commits, want one each for the logs, the votes and the first entries", commits)
	}
}

func TestFeedNamesWhatChanged(t *testing.T) {
	d := newSleepingCluster(t, 4)
	feed := d.engine(2).Follow()
	want := func(ids ...wire.GroupID) {
		t.Helper()
		if got := feed.Take(); !slices.Equal(got, ids) {
			t.Errorf("changed %v, want %v", got, ids)
		}
	}
	want(1, 2, 3, 4)
	d.advance(5)
	want()
	d.write(3)
	d.engine(2).Quarantine(1, errors.New("damage"))
	d.engine(2).removeGroup(4, func(error) {})
	d.settle()
	want(1, 3, 4)
	got := d.engine(2).Totals()
	if got != (Totals{Groups: 3, Asleep: 1, Quarantined: 1}) || len(d.engine(2).Awake()) != 2 {
		t.Errorf("totals %+v, awake %+v", got, d.engine(2).Awake())
	}
	feed.Close()
	d.write(2)
	want()
}
