package multiraft

import (
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// An unfit leader hands over, releases those who wait for it, and does not take the
// leadership back.
func TestUnfitLeaderHandsOver(t *testing.T) {
	for want, impair := range map[Condition]func(*node, <-chan struct{}){
		Stuck: func(n *node, healed <-chan struct{}) {
			n.machines[1].onApply = func([]Command) error {
				<-healed
				return nil
			}
		},
		Stalled: func(n *node, healed <-chan struct{}) {
			n.log.onCommit(func([]wire.LogUpdate) error {
				<-healed
				return nil
			})
		},
		Slow: func(n *node, healed <-chan struct{}) {
			n.log.onCommit(func([]wire.LogUpdate) error {
				select {
				case <-healed:
				case <-time.After(700 * time.Millisecond):
				}
				return nil
			})
		},
	} {
		t.Run(want.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := startCluster(t, 3, 1)
				impaired, healed := c.leader(1), make(chan struct{})
				defer close(healed)
				impair(impaired, healed)
				var callers sync.WaitGroup
				for i := range 40 {
					callers.Go(func() {
						ctx := timeoutCtx(6 * time.Second)
						_, err := c.nodes[wire.NodeID(1+i%3)].engine.Propose(ctx, 1, nil)
						if ctx.Err() != nil {
							t.Errorf("proposal %d waited for its deadline: %v", i, err)
						}
					})
					time.Sleep(200 * time.Millisecond)
				}

				callers.Wait()
				healthy := c.other(impaired).engine
				_ = healthy.TransferLeader(timeoutCtx(time.Minute), 1, impaired.id)
				if s, _ := healthy.GroupStatus(1); s.Leader == impaired.id || impaired.engine.Condition(1) != want {
					t.Errorf("node %d is %v, and node %d leads", impaired.id, impaired.engine.Condition(1), s.Leader)
				}

				s, _ := healthy.GroupStatus(1)
				if want != Stalled { // a stalled follower answers nothing
					s, _ = c.nodes[s.Leader].engine.GroupStatus(1)
					if !slices.Equal(s.Unfit, []wire.NodeID{impaired.id}) {
						t.Errorf("the leader takes %v for unfit, want node %d", s.Unfit, impaired.id)
					}
				}
			})
		})
	}
}

// If idleness counted as recovery, the node would take its leaderships back, be slow again, and
// hand them over, for ever.
func TestSlowDiskRecoversByFastWritesNotByIdleness(t *testing.T) {
	for _, takes := range []time.Duration{400 * time.Millisecond, 700 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := startCluster(t, 3, wire.MetadataGroup, 1)
			leader := c.leader(1)
			impaired := c.other(leader)
			impaired.log.onCommit(func([]wire.LogUpdate) error {
				time.Sleep(takes)
				return nil
			})
			for range 200 {
				_, _ = leader.engine.Propose(timeoutCtx(time.Second), 1, nil)
				time.Sleep(100 * time.Millisecond)
			}

			for second := range 60 {
				if !impaired.engine.DiskSlow() {
					t.Fatalf("writes take %v, and the disk counts as fast after %d idle seconds", takes, second)
				}
				time.Sleep(time.Second)
			}

			impaired.log.onCommit(func([]wire.LogUpdate) error { return nil })
			time.Sleep(15 * time.Second)
			if impaired.engine.DiskSlow() {
				t.Error("the disk is fast again and still counts as slow")
			}
		})
	}
}

// Every node proposes and reads while the leadership moves. A read must also show each command that
// was acknowledged before it began.
func TestHandOverFailsNoCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.delay = time.Millisecond
		c.startAll()
		leader := c.leader(1)
		var callers sync.WaitGroup
		var done atomic.Bool
		var acknowledged atomic.Int64
		propose := func(n *node) {
			_, err := n.engine.Propose(timeoutCtx(time.Minute), 1, nil)
			if err == nil {
				acknowledged.Add(1)
			} else if !done.Swap(true) {
				t.Errorf("a proposal at node %d: %v", n.id, err)
			}
		}
		read := func(n *node) {
			least := acknowledged.Load()
			answer, err := n.engine.Query(timeoutCtx(time.Minute), 1, nil)
			applied, _ := strconv.ParseInt(string(answer), 10, 64)
			if (err != nil || applied < least) && !done.Swap(true) {
				t.Errorf("a read at node %d: %q, %v; want at least %d commands", n.id, answer, err, least)
			}
		}
		for _, n := range c.nodes {
			callers.Go(func() {
				for ; !done.Load(); time.Sleep(300 * time.Microsecond) {
					callers.Go(func() { propose(n) })
					callers.Go(func() { read(n) })
				}
			})
		}

		for range 6 {
			next := c.other(leader)
			testenv.NoError(t, leader.engine.TransferLeader(timeoutCtx(time.Minute), 1, next.id))
			leader = next
			time.Sleep(20 * time.Millisecond)
		}
		done.Store(true)
		callers.Wait()
	})
}

// The stored commit index lags, so a replica that starts alone cannot apply all that it had shown.
func TestRestartedReplicaHasNoStateUntilItHasReplayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		mustPropose(t, c.leader(1).engine, 1, "old")
		mustPropose(t, c.leader(1).engine, 1, "new")
		time.Sleep(time.Second)
		c.killAll()
		for _, step := range []struct {
			start wire.NodeID
			want  Condition
		}{{1, Replaying}, {2, Fit}} {
			c.start(step.start)
			time.Sleep(10 * time.Second)
			if got := c.nodes[1].engine.Condition(1); got != step.want {
				t.Errorf("with %d nodes the replica is %v, want %v", step.start, got, step.want)
			}
		}
	})
}

// A replica that has slept knows that its last command is committed, so it needs no leader to show
// it again.
func TestReplicaThatHasSleptServesAloneAfterACrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		mustPropose(t, c.leader(1).engine, 1, "old")
		mustPropose(t, c.leader(1).engine, 1, "new")
		time.Sleep(time.Minute)
		c.killAll()
		for id := range c.nodes {
			c.start(id)
			time.Sleep(time.Second)
			if n := c.nodes[id]; n.engine.Condition(1) != Fit || len(n.machines[1].commands()) != 2 {
				t.Errorf("node %d is %v with %d commands", id, n.engine.Condition(1), len(n.machines[1].commands()))
			}
			c.kill(id)
		}
	})
}

// fakeFileMachine is a FileMachine whose counter of progress the test raises.
type fakeFileMachine struct {
	nopMachine
	steps     atomic.Uint64
	beginRead func() (end func())
}

func (m *fakeFileMachine) Progress() *atomic.Uint64       { return &m.steps }
func (m *fakeFileMachine) Attach(beginRead func() func()) { m.beginRead = beginRead }

// The group sleeps, and no call of the engine waits for the read.
func TestLeaderWhoseReadHangsHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		machines := map[wire.NodeID]*fakeFileMachine{1: {}, 2: {}, 3: {}}
		c.machines = func(n wire.NodeID, _ wire.GroupID) StateMachine { return machines[n] }
		c.startAll()
		impaired := c.leader(1)
		scan := func() {
			for range 10 {
				end := machines[impaired.id].beginRead()
				time.Sleep(time.Second)
				end()
				machines[impaired.id].steps.Add(1)
			}
		}
		scan()
		s, _ := impaired.engine.GroupStatus(1)
		if s.Condition != Fit || s.Leader != impaired.id || !s.Asleep {
			t.Fatalf("after a long scan: %+v", s)
		}

		end := machines[impaired.id].beginRead()
		scan()
		if s, _ := impaired.engine.GroupStatus(1); s.Condition != Stuck || s.Leader == impaired.id {
			t.Errorf("while a read hangs, the replica is %v and node %d leads", s.Condition, s.Leader)
		}
		end()
		waitFor(t, "a fit replica", func() bool { return impaired.engine.Condition(1) == Fit })
	})
}

// The proposal waits for the applier, which the query holds. The leader hands over, but the cause
// is the machine.
func TestProposalFromInsideAQueryNamesTheStuckMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.startAll()
		leader := c.leader(1)
		var proposed error
		leader.machines[1].onQuery = func([]byte) {
			_, proposed = leader.engine.Propose(timeoutCtx(time.Minute), 1, []byte("from inside"))
		}
		_, err := leader.engine.Query(timeoutCtx(2*time.Minute), 1, nil)
		testenv.NoError(t, err)
		wantCode(t, proposed, wire.CodeUnknownOutcome)
		if want := "stuck in Query"; !strings.Contains(proposed.Error(), want) {
			t.Errorf("the error does not say %q: %v", want, proposed)
		}
	})
}

// slowMachine is a machine whose calls take five seconds. Apply shows progress.
type slowMachine struct {
	nopMachine
	steps atomic.Uint64
}

func (m *slowMachine) Progress() *atomic.Uint64 { return &m.steps }

func (m *slowMachine) Apply([]Command) ([][]byte, error) {
	for range 5 {
		time.Sleep(time.Second)
		m.steps.Add(1)
	}
	return nil, nil
}

func (m *slowMachine) QueryConcurrent([]byte) ([]byte, error) {
	time.Sleep(5 * time.Second)
	return nil, nil
}

func TestLongWorkIsNotStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &slowMachine{} }
		e := c.startSingle()
		go func() {
			_, _ = e.Propose(timeoutCtx(time.Minute), 1, nil)
			_, _ = e.Query(timeoutCtx(time.Minute), 1, nil)
		}()
		for range 11 {
			time.Sleep(time.Second)
			if s, _ := e.GroupStatus(1); s.Stuck != nil || s.Condition != Fit {
				t.Errorf("the replica is %v: %v", s.Condition, s.Stuck)
			}
		}
	})
}

// A command that is slow on every replica is no reason for a hand-over, after which its result
// would be lost. The followers begin it a moment after the leader, and so call themselves fit for a
// moment longer.
func TestCommandThatIsSlowEverywhereGetsItsResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1)
		c.net.delay = 10 * time.Millisecond
		c.startAll()
		leader := c.leader(1)
		for _, n := range c.nodes {
			n.machines[1].onApply = func([]Command) error {
				time.Sleep(8 * time.Second)
				return nil
			}
		}
		mustPropose(t, leader.engine, 1, "first")
		time.Sleep(time.Second)
		if _, err := leader.engine.Propose(timeoutCtx(time.Minute), 1, nil); err != nil {
			t.Error(err)
		}
	})
}

// A former leader may have a long tail that was never committed. If a snapshot replaces it, nothing
// is left to replay.
func TestSnapshotEndsTheReplayOfALostTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSnapshotCluster(t)
		old := c.leader(1)
		c.net.isolate(old.id, true)
		for range 300 {
			_, _ = old.engine.Propose(timeoutCtx(time.Millisecond), 1, nil)
		}

		c.kill(old.id)
		leader := c.leader(1)
		proposeMany(t, leader.engine, 1, 100)
		// no entry follows it
		if _, err := leader.engine.MakeSnapshot(timeoutCtx(time.Minute), 1); err != nil {
			t.Fatal(err)
		}

		waitFor(t, "a compacted log", func() bool { return leader.firstIndex(1) > 5 })
		c.net.isolate(old.id, false)
		c.start(old.id)
		waitFor(t, "a fit replica", func() bool { return old.engine.Condition(1) == Fit })
	})
}
