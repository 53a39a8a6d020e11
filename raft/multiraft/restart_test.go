package multiraft

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

// reopen takes the replica of group 1 out of service and restarts it with an empty machine. pace
// may be nil.
func (n *node) reopen(t *testing.T, pace func(int) error) {
	t.Helper()
	n.engine.Quarantine(1, ErrReopen)
	err := n.engine.RestartGroup(
		timeoutCtx(time.Minute),
		1,
		Restart{Pace: pace, Config: func(*GroupConfig) GroupConfig {
			n.machines[1] = &recordingMachine{}
			return GroupConfig{ID: 1, Machine: n.machines[1]}
		}},
	)
	must(t, err)
}

func TestRestartsInPlaceLoseAndRepeatNoCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := withSnapshots(newCluster(t, 3, 1), 4000)
		c.net.delay = 2 * time.Millisecond
		c.startAll()
		var (
			writers sync.WaitGroup
			over    atomic.Bool
			acked   sync.Map
		)
		for id, n := range c.nodes {
			n.log.onCommit(func([]wire.LogUpdate) error {
				time.Sleep(3 * time.Millisecond)
				return nil
			}) // writes are in progress at a restart
			writers.Go(func() {
				for i := 0; !over.Load(); i++ {
					data := fmt.Sprintf("%d/%d", id, i)
					if result, err := n.engine.Propose(timeoutCtx(time.Second), 1, []byte(data)); err == nil {
						acked.Store(data, result.Index)
					}
					time.Sleep(10 * time.Millisecond)
				}
			})
		}

		for round := range 8 {
			n := c.leader(1)
			time.Sleep(300 * time.Millisecond)
			if round%2 == 1 {
				n = c.other(n)
			}
			n.reopen(t, nil)
		}

		over.Store(true)
		writers.Wait()
		c.waitApplied(1, mustPropose(t, c.leader(1).engine, 1, "last").Index)
		c.wantSameCommands(1)
		applied := map[string]wire.Index{}
		for _, command := range c.nodes[1].machines[1].commands() {
			if applied[string(command.Data)] != 0 {
				t.Errorf("%s is applied twice", command.Data)
			}
			applied[string(command.Data)] = command.Index
		}

		for data, index := range acked.Range {
			if got := applied[data.(string)]; got != index {
				t.Errorf("%s is acknowledged at %d and applied at %d", data, index, got)
			}
		}
		if len(applied) < 100 {
			t.Errorf("only %d commands", len(applied))
		}
	})
}

// Damage that is found while the new replica is being restored is reported to the earlier one,
// which is out of service already. It must still keep the new one from serving.
func TestLogThatIsDamagedDuringARestartIsNotUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSnapshotCluster(t)
		n, damage := c.leader(1), errors.New("a bad record")
		proposeMany(t, n.engine, 1, 60)
		n.reopen(t, func(int) error {
			n.log.mu.Lock()
			n.log.mu.groups[1].state.Err = damage
			n.log.mu.Unlock()
			n.engine.Quarantine(1, damage)
			return nil
		})
		// Passing means transient
		if s, _ := n.engine.GroupStatus(1); !errors.Is(s.Err, damage) || Passing(s.Err) {
			t.Errorf("the replica's error is %v", s.Err)
		}
	})
}

func TestFailedReadOfTheLogIsTransient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 1)
		leader := c.leader(1)
		behind := c.other(leader).id
		c.kill(behind)
		for range 50 {
			mustPropose(t, leader.engine, 1, "x")
		}

		time.Sleep(3 * time.Second) // the entries leave the leader's memory
		leader.log.unreadable.Store(true)
		c.start(behind)
		time.Sleep(time.Minute)
		if s, _ := leader.engine.GroupStatus(1); !Passing(s.Err) {
			t.Fatalf("the replica has the fault %v, which does not pass", s.Err)
		}

		leader.log.unreadable.Store(false)
		leader.reopen(t, nil)
		c.waitApplied(1, mustPropose(t, c.leader(1).engine, 1, "last").Index)
		c.wantSameCommands(1)
	})
	type holding struct {
		StateMachine
		io.Closer
	}
	if err := afterFailedRead(holding{}); Passing(err) {
		t.Error("a machine with Close would get a successor while it is open")
	}
}

// The machine's files are from another history, so the index that they claim proves nothing.
func TestWaitFailsAtAReplicaThatHasNotStarted(t *testing.T) {
	for name, change := range map[string]func(*GroupConfig){
		"Restore fails": func(cfg *GroupConfig) {
			cfg.Restored = RestoreNote{Index: cfg.Applied, Term: 1, Partial: true}
			cfg.Machine = &recordingMachine{onRestore: func(wire.Index) error { return errors.New("cannot") }}
		},
		"the program reports a fault":     func(cfg *GroupConfig) { cfg.Fault = errors.New("diverged") },
		"the machine is ahead of the log": func(*GroupConfig) {},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := withSnapshots(newCluster(t, 1, 1), 1<<30)
				e := c.startSingle()
				last := mustPropose(t, e, 1, "x").Index
				_, err := e.MakeSnapshot(timeoutCtx(time.Second), 1)
				must(t, err)

				cfg := GroupConfig{ID: 1, Machine: &recordingMachine{}, Applied: last + 100}
				change(&cfg)
				e.Quarantine(1, ErrReopen)
				restart := Restart{Config: func(*GroupConfig) GroupConfig { return cfg }}
				must(t, e.RestartGroup(timeoutCtx(time.Second), 1, restart))
				w, err := e.Watch(1)
				must(t, err)
				wantCode(t, w.Wait(timeoutCtx(time.Second), last+3), wire.CodeQuarantined)
			})
		})
	}
}
