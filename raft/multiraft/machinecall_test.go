package multiraft

import (
	"errors"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// hookedMachine is a machine that calls hook with the name of each method. It answers with its
// one buffer.
type hookedMachine struct {
	hook   func(method string)
	buffer []byte
}

func (m *hookedMachine) Apply(batch []Command) ([][]byte, error) {
	m.hook("Apply")
	results := make([][]byte, len(batch))
	for i, c := range batch {
		m.buffer = append(m.buffer[:0], c.Data...)
		results[i] = m.buffer
	}
	return results, nil
}

func (m *hookedMachine) Query([]byte) ([]byte, error) {
	m.hook("Query")
	return m.buffer, nil
}

func (m *hookedMachine) Close() error {
	m.hook("Close")
	return nil
}

func (m *hookedMachine) Freeze() (Frozen, error) {
	m.hook("Freeze")
	return customFrozen{
		write: func(io.Writer) (int64, error) {
			m.hook("WriteTo")
			return 0, nil
		},
		close: func() error {
			m.hook("Frozen.Close")
			return nil
		},
	}, nil
}

func (m *hookedMachine) Restore(_ wire.Index, r io.Reader) error {
	m.hook("Restore")
	_, err := io.Copy(io.Discard, r)
	return err
}

// hookedNode returns a cluster of one node with the groups 0 to last. Their machines call hook.
func hookedNode(t *testing.T, last wire.GroupID, hook func(wire.GroupID, string)) *cluster {
	var groups []wire.GroupID
	for g := range last + 1 {
		groups = append(groups, g)
	}
	c := withSnapshots(newCluster(t, 1, groups...), 1<<30)
	c.machines = func(_ wire.NodeID, g wire.GroupID) StateMachine {
		return &hookedMachine{hook: func(method string) { hook(g, method) }}
	}
	return c
}

// startSingle starts a cluster of one node and waits for its leaders.
func (c *cluster) startSingle() *Engine {
	c.startAll()
	for _, g := range c.groups {
		c.leader(g)
	}
	return c.nodes[1].engine
}

// exercise writes, reads and takes a snapshot. It returns the first error.
func exercise(e *Engine, g wire.GroupID) error {
	ctx := timeoutCtx(time.Second)
	_, err := e.Propose(ctx, g, []byte{byte(g)})
	if err == nil {
		_, err = e.Query(ctx, g, nil)
	}
	if err == nil {
		_, err = e.MakeSnapshot(ctx, g)
	}
	return err
}

func TestCallbackThatDoesNotReturn(t *testing.T) {
	for how, abort := range map[string]func(){
		"boom":   func() { panic("boom") },
		"inline": func() { panic("inline") },
		"Goexit": runtime.Goexit,
	} {
		for method, endsReplica := range map[string]bool{
			"Vet": false, "Query": false, "Close": false,
			"Apply": true, "Freeze": true, "WriteTo": true, "Frozen.Close": true, "Restore": true,
		} {
			t.Run(how+"/"+method, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					hook := func(g wire.GroupID, called string) {
						if g == 1 && called == method {
							abort()
						}
					}
					c := hookedNode(t, 2, hook)
					usual := c.config
					c.config = func(cfg *Config) {
						usual(cfg)
						cfg.NoGoexit = how == "inline"
					}
					c.validate = func(command []byte) error {
						hook(wire.GroupID(command[0]), "Vet")
						return nil
					}
					e := c.startSingle()
					err := exercise(e, 1)
					switch method {
					case "Close":
						err = e.RemoveGroup(timeoutCtx(time.Second), 1)
					case "Restore":
						c.kill(1)
						c.start(1)
						e = c.leader(2).engine
						err = exercise(e, 1)
					}
					if err == nil || !strings.Contains(err.Error(), how) {
						t.Errorf("the caller got %v", err)
					}

					if w, ok := errors.AsType[*wire.Error](err); ok && !endsReplica && w.Retryable() {
						t.Errorf("the caller is told to try again: %v", err)
					}
					if s, _ := e.GroupStatus(1); (s.Err != nil) != endsReplica {
						t.Errorf("the replica's fault is %v", s.Err)
					}
					if err := exercise(e, 2); err != nil {
						t.Errorf("another group: %v", err)
					}
				})
			})
		}
	}
}

// startingMachine calls its hook in the methods that the start of a replica calls.
type startingMachine struct{ hookedMachine }

func (m *startingMachine) Progress() *atomic.Uint64 {
	m.hook("Progress")
	return new(atomic.Uint64)
}

func (m *startingMachine) Attach(func() func()) { m.hook("Attach") }

// startWithOneWorker starts a node with group 1, whose worker every further group shares.
func startWithOneWorker(t *testing.T) *Engine {
	c := hookedNode(t, 1, func(wire.GroupID, string) {})
	usual := c.config
	c.config = func(cfg *Config) {
		usual(cfg)
		cfg.Workers = 1
	}
	return c.startSingle()
}

func TestCallbackAtTheStartThatDoesNotReturn(t *testing.T) {
	origin := wire.Membership{Voters: []wire.NodeID{1}}
	starts := map[string]func(*Engine, GroupConfig) error{
		"new": func(e *Engine, cfg GroupConfig) error {
			return e.CreateGroup(timeoutCtx(time.Second), cfg, origin)
		},
		"stored": func(e *Engine, cfg GroupConfig) error {
			err := e.LayGroup(timeoutCtx(time.Second), cfg.ID, wire.Snapshot{Index: 1, Term: 1, Membership: origin})
			cfg.Applied = 1
			return errors.Join(err, e.AddGroup(cfg))
		},
		"restarted": func(e *Engine, cfg GroupConfig) error {
			ctx := timeoutCtx(time.Second)
			err := e.CreateGroup(ctx, GroupConfig{ID: cfg.ID, Fault: ErrReopen}, origin)
			restart := Restart{Config: func(*GroupConfig) GroupConfig { return cfg }}
			return errors.Join(err, e.RestartGroup(ctx, cfg.ID, restart))
		},
	}
	for how, abort := range map[string]func(){"boom": func() { panic("boom") }, "Goexit": runtime.Goexit} {
		for _, method := range []string{"Progress", "Attach"} {
			for replica, start := range starts {
				t.Run(how+"/"+method+"/"+replica, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						e := startWithOneWorker(t)
						machine := &startingMachine{hookedMachine{hook: func(called string) {
							if called == method {
								abort()
							}
						}}}
						testenv.NoError(t, start(e, GroupConfig{ID: 2, Machine: machine}))
						s, _ := e.GroupStatus(2)
						if s.Err == nil || !strings.Contains(s.Err.Error(), how) {
							t.Errorf("the replica's fault is %v", s.Err)
						}
						testenv.NoError(t, exercise(e, 1))
					})
				})
			}
		}
	}
}

func TestBlockedProgressDelaysOnlyItsOwnReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startWithOneWorker(t)
		gate := make(chan struct{})
		var calls atomic.Int32
		machine := &startingMachine{hookedMachine{hook: func(called string) {
			if called == "Progress" {
				calls.Add(1)
				<-gate
			}
		}}}
		created := make(chan error)
		go func() {
			origin := wire.Membership{Voters: []wire.NodeID{1}}
			created <- e.CreateGroup(t.Context(), GroupConfig{ID: 2, Machine: machine}, origin)
		}()
		time.Sleep(time.Minute) // the creation has long been blocked in the machine
		err := exercise(e, 1)
		if err != nil {
			t.Errorf("another group: %v", err)
		}

		close(gate)
		testenv.NoError(t, <-created)
		if calls.Load() != 1 {
			t.Errorf("Progress was called %d times", calls.Load())
		}
	})
}

// confusedScanner cannot tell whether a request is a scan.
type confusedScanner struct{ cancellingMachine }

func (*confusedScanner) IsScan([]byte) bool { panic("boom") }

func TestPanicInIsScanFailsOnlyItsQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return &confusedScanner{} }
		e := c.startSingle()
		_, err := e.Query(timeoutCtx(time.Second), 1, nil)
		wantCode(t, err, wire.CodeInternal)
		mustPropose(t, e, 1, "goes on")
	})
}

func TestBlockedMachinesDelayOnlyThemselves(t *testing.T) {
	for _, method := range []string{"Apply", "Query", "Freeze", "WriteTo", "Frozen.Close"} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const blocked = 10
				gate := make(chan struct{})
				e := hookedNode(t, blocked+1, func(g wire.GroupID, called string) {
					if g >= 1 && g <= blocked && called == method {
						<-gate
					}
				}).startSingle()
				for g := range wire.GroupID(blocked) {
					_ = exercise(e, g+1)
				}

				testenv.NoError(t, errors.Join(exercise(e, 0), exercise(e, blocked+1)))
				if s, _ := e.GroupStatus(1); s.Stuck == nil || !strings.Contains(s.Stuck.Error(), method) {
					t.Errorf("status says %v", s.Stuck)
				}

				close(gate)
				time.Sleep(time.Second)
				if s, _ := e.GroupStatus(1); s.Stuck != nil {
					t.Errorf("after the call has returned, status says %v", s.Stuck)
				}
			})
		})
	}
}

func TestSlicesOfAnswersAreCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := hookedNode(t, 1, func(wire.GroupID, string) {}).startSingle()
		clear(mustPropose(t, e, 1, "state").Value)
		for range 2 {
			answer, err := e.Query(timeoutCtx(time.Second), 1, nil)
			if string(answer) != "state" {
				t.Fatalf("the caller changed the machine: %q, %v", answer, err)
			}
			clear(answer)
		}
	})
}

func TestSlicesOfCallersAreCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1)
		buffer := []byte("mine")
		c.validate = func([]byte) error {
			clear(buffer)
			return nil
		} // the earliest moment at which the engine has the command
		e := c.startSingle()
		if r, err := e.Propose(timeoutCtx(time.Second), 1, buffer); string(r.Value) != "1:mine" {
			t.Errorf("applied %q, %v", r.Value, err)
		}

		gate, seen := make(chan struct{}), make(chan string, 1)
		c.nodes[1].machines[1].onQuery = func(request []byte) {
			<-gate
			seen <- string(request)
		}
		copy(buffer, "mine")
		_, _ = e.Query(timeoutCtx(time.Second), 1, buffer)
		clear(buffer)
		close(gate)
		if got := <-seen; got != "mine" {
			t.Errorf("the machine was asked %q", got)
		}
	})
}

// One node needs its own snapshot to start, the other one needs the leader's to catch up.
func TestMachineWithoutRestoreIsNoDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, leader, behind := newLagging(t)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine { return struct{ StateMachine }{&recordingMachine{}} }
		for _, n := range []*node{behind, leader} {
			c.kill(n.id)
			c.start(n.id)
			c.net.isolate(n.id, false)
			synctest.Sleep(10 * time.Second)
			s, _ := n.engine.GroupStatus(1)
			if s.Err == nil || errors.Is(s.Err, raft.ErrInconsistent) || !strings.Contains(s.Err.Error(), "Restore") {
				t.Errorf("node %d: %v", n.id, s.Err)
			}
		}
	})
}

func TestGroupZeroNeedsNoSharedGoroutine(t *testing.T) {
	for _, method := range []string{"Apply", methodWriteTo} {
		synctest.Test(t, func(t *testing.T) {
			gate := make(chan struct{})
			c := hookedNode(t, 5, func(g wire.GroupID, called string) {
				if g != 0 && strings.HasSuffix(method, called) {
					<-gate
				}
			})
			usual := c.config
			c.config = func(cfg *Config) {
				usual(cfg)
				cfg.MaxApplyWorkers = 3
			}
			e := c.startSingle()
			for _, g := range c.groups[1:] {
				_ = exercise(e, g)
			}

			testenv.NoError(t, exercise(e, 0))
			time.Sleep(5 * time.Second)
			close(gate)
			time.Sleep(time.Second)
			stuck := eventsOf[MachineStuck](c.nodes[1].events)
			freed := eventsOf[MachineGoesOn](c.nodes[1].events)
			if len(stuck) != 3 || len(freed) != 3 || stuck[0].Method != method {
				t.Errorf("with 3 goroutines for %s: %v, then %v", method, stuck, freed)
			}
		})
	}
}

func TestStuckGroupLeavesCapacityForOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 2)
		c.config = func(cfg *Config) { cfg.NodeBytes = maxStuckBytes + commandOverhead }
		e := c.startSingle()
		gate := make(chan struct{})
		defer close(gate)
		c.nodes[1].machines[1].onApply = func([]Command) error {
			<-gate
			return nil
		}
		_, _ = e.Propose(timeoutCtx(3*time.Second), 1, make([]byte, maxStuckBytes))
		mustPropose(t, e, 2, "fits")
		forwarded := forwardRequest{group: 1, op: opPropose}
		_, err := e.HandleForward(timeoutCtx(time.Second), 2, forwarded.append(nil))
		wantCode(t, err, wire.CodeOverloaded)
	})
}

// concurrentMachine calls its hook with the request of each query, and answers with the request.
type concurrentMachine struct{ hookedMachine }

func (m *concurrentMachine) QueryConcurrent(request []byte) ([]byte, error) {
	m.hook(string(request))
	return request, nil
}

func TestQueriesBesideApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gates := map[string]chan struct{}{"slow": make(chan struct{}), "Apply": make(chan struct{})}
		c := newCluster(t, 1, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine {
			return &concurrentMachine{hookedMachine{hook: func(called string) {
				if gate := gates[called]; gate != nil {
					<-gate
				} else if called == "bad" {
					runtime.Goexit()
				}
			}}}
		}
		e := c.startSingle()
		defer close(gates["slow"])

		ask := func(op operation, request string, want wire.Code) {
			t.Helper()
			answer, err := e.lookup(1).query(timeoutCtx(time.Second), []byte(request), op)
			if wire.CodeOf(err) != want || err == nil && string(answer) != request {
				t.Errorf("%s: %q, %v", request, answer, err)
			}
		}
		ask(opQuery, "slow", wire.CodeTimeout)
		ask(opQuery, "bad", wire.CodeInternal)
		ask(opQuery, "beside the slow one", 0)
		wait := e.Submit(timeoutCtx(time.Minute), 1, nil)
		synctest.Wait()
		ask(opQueryStale, "beside Apply", 0)
		ask(opQuery, "not before what is committed", wire.CodeTimeout)
		time.AfterFunc(time.Second/2, func() { close(gates["Apply"]) })
		ask(opQuery, "after it", 0)
		if _, err := wait(); err != nil {
			t.Error(err)
		}
		// Close waits for the slow query
		wantCode(t, e.RemoveGroup(timeoutCtx(time.Second), 1), wire.CodeTimeout)
	})
}

func TestQueryBesideAFailedApplyIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1)
		c.machines = func(wire.NodeID, wire.GroupID) StateMachine {
			return &concurrentMachine{hookedMachine{hook: func(called string) {
				if called == "Apply" {
					panic("midway")
				}
				time.Sleep(time.Second)
			}}}
		}
		e := c.startSingle()
		time.AfterFunc(time.Second/2, func() { _, _ = e.Propose(timeoutCtx(time.Second), 1, nil) })
		_, err := e.QueryStale(timeoutCtx(time.Minute), 1, nil)
		wantCode(t, err, wire.CodeQuarantined)
	})
}

// A Goexit ends the only applier in the middle of its jobs. Another one takes over, and each
// request gets its own answer.
func TestGoexitLosesNoQueuedRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 2)
		c.config = func(cfg *Config) { cfg.ApplyWorkers, cfg.MaxApplyWorkers = 1, 1 }
		e := c.startSingle()
		c.nodes[1].machines[2].onQuery = func([]byte) { time.Sleep(time.Second) }
		c.nodes[1].machines[1].onApply = func([]Command) error {
			runtime.Goexit()
			return nil
		}
		c.nodes[1].machines[1].onQuery = func(request []byte) {
			if wire.Code(request[0]) != 0 {
				runtime.Goexit()
			}
		}
		queued := func(op operation, size int, want ...wire.Code) {
			_, _ = e.QueryStale(timeoutCtx(time.Millisecond), 2, nil) // occupies the applier
			requests := make([]request, len(want))
			for i, code := range want {
				requests[i] = request{group: 1, op: op, data: append(make([]byte, size), byte(code))}
				requests[i].begin(e, nil)
				synctest.Wait()
			}
			for i, code := range want {
				ctx := timeoutCtx(time.Minute)
				if _, err := requests[i].wait(ctx); wire.CodeOf(err) != code || ctx.Err() != nil {
					t.Errorf("operation %d, request %d: %v, want %v", op, i, err, code)
				}
			}
		}
		queued(opQueryStale, 0, 0, wire.CodeInternal, wire.CodeInternal, 0)
		queued(opPropose, maxApplyBytes/4, slices.Repeat([]wire.Code{wire.CodeUnknownOutcome}, 6)...)
		mustPropose(t, e, 2, "goes on")
		if got := e.bytes.Load(); got != 0 {
			t.Errorf("%d bytes are still reserved", got)
		}
	})
}
