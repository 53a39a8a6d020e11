//go:build integration

package library_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/testenv"
)

// The replica's own file and snapshots have the wrong state, and nothing in them is damaged.
func TestDivergedReplicaStaysOutOverARestart(t *testing.T) {
	for kind := range machineKinds {
		t.Run(kind, func(t *testing.T) {
			withChecks(t, 3, kind, nil, func(t *testing.T, c *checkedCluster) {
				c.outvoteAndKill()
				c.start(3)
				if s, _ := c.hosts[3].Replica(c.group); !errors.Is(s.Err, flotilla.ErrDamaged) {
					t.Fatalf("the replica has started with error %v", s.Err)
				}
				eventually(t, "it is rebuilt", func() bool { return c.hasValue(3, "good") })
			})
		})
	}
}

func TestWithoutAMajorityNothingIsDiscarded(t *testing.T) {
	for kind := range machineKinds {
		t.Run(kind, func(t *testing.T) { withChecks(t, 3, kind, nil, testDispute) })
	}
}

func testDispute(t *testing.T, c *checkedCluster) {
	before, _ := c.hosts[1].Replica(c.group)
	c.diverge(map[flotilla.NodeID]string{2: "evil", 3: "ugly"})
	time.Sleep(10 * checkInterval)
	c.stop(2)
	c.start(2)
	c.wantFindings(nil, []flotilla.NodeID{1, 2, 3})
	time.Sleep(5 * checkInterval)
	after, _ := c.hosts[1].Replica(c.group)
	if !c.hasValue(1, "good") || !c.hasValue(2, "evil") || !c.hasValue(3, "ugly") ||
		after.Members.Index != before.Members.Index {
		t.Fatalf("a replica was touched: %+v", after)
	}
	if c.new == nil {
		if _, err := mvccwire.ReadAnswer(c.write("more", "value").Value); err != mvccwire.ErrCorrupt {
			t.Fatalf("a put is answered with %v, want the alarm", err)
		}
	}

	// Follow the procedure in docs/reference/recovery.md.
	check(t, c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1))
	c.stop(2)
	check(t, os.MkdirAll(filepath.Dir(c.evidence(2, "")), 0o700))
	check(t, os.WriteFile(c.evidence(2, ".out"), nil, 0o600))
	c.start(2)
	eventually(t, "all have the chosen state", func() bool { return c.hasValue(2, "good") && c.hasValue(3, "good") })
	time.Sleep(2 * checkInterval)
	c.wantFindings([]flotilla.NodeID{3}, nil)
}

func TestTwoVotersThatDifferBothStay(t *testing.T) {
	withChecks(t, 2, "embedder", nil, func(t *testing.T, c *checkedCluster) {
		c.diverge(map[flotilla.NodeID]string{2: "evil"})
		time.Sleep(10 * checkInterval)
		c.wantFindings(nil, []flotilla.NodeID{1, 2})
		if !c.hasValue(1, "good") || !c.hasValue(2, "evil") {
			t.Fatal("a replica was touched")
		}
	})
}

// The absent voter may side with either of the others, so the keyspace goes on taking writes until
// it is back.
func TestAbsentVoterDecidesWhenItRestarts(t *testing.T) {
	withChecks(t, 3, "keyspace", nil, func(t *testing.T, c *checkedCluster) {
		c.stop(3)
		eventually(t, "node 1 leads", func() bool {
			return c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1) == nil
		})
		c.faults[2].swap.Store(new("evil"))
		c.write("k", "good")
		time.Sleep(5 * checkInterval)
		c.wantFindings(nil, []flotilla.NodeID{1, 2})
		_, err := mvccwire.ReadAnswer(c.write("more", "value").Value)
		if err != nil || !c.hasValue(2, "evil") {
			t.Fatalf("a put is answered with %v, or a replica was touched", err)
		}
		c.start(3)
		eventually(t, "node 2 is rebuilt", func() bool { return c.hasValue(2, "good") })
		time.Sleep(2 * checkInterval)
		c.wantFindings([]flotilla.NodeID{2}, nil)
	})
}

// frozenFunc is a state that is written by a function.
type frozenFunc struct {
	flotilla.Frozen
	write func(io.Writer) (int64, error)
}

func (w frozenFunc) WriteTo(to io.Writer) (int64, error) { return w.write(to) }

// Each of these would give another hash than the other replicas have.
func TestReplicaThatCannotBeComparedIsNotMarkedDiverged(t *testing.T) {
	other := func(w io.Writer) (int64, error) { return bytes.NewReader([]byte("other")).WriteTo(w) }
	for name, fault := range map[string]func(release <-chan struct{}, w io.Writer) (int64, error){
		"a read fails": func(_ <-chan struct{}, w io.Writer) (int64, error) {
			n, _ := other(w)
			return n, io.ErrUnexpectedEOF
		},
		"it panics": func(<-chan struct{}, io.Writer) (int64, error) { panic("planted") },
		"it hangs": func(release <-chan struct{}, w io.Writer) (int64, error) {
			<-release
			return other(w)
		},
		"another format": func(_ <-chan struct{}, w io.Writer) (int64, error) { return other(w) },
		"one bad read":   func(_ <-chan struct{}, w io.Writer) (int64, error) { return other(w) },
	} {
		t.Run(name, func(t *testing.T) {
			withChecks(t, 3, "embedder", nil, func(t *testing.T, c *checkedCluster) {
				release, p := make(chan struct{}), c.faults[3]
				defer close(release)
				frozen, agreed := p.freezes.Load(), c.hosts[1].Stats().Checks.Agreed
				p.onFreeze(func(state flotilla.Frozen, format string) (flotilla.Frozen, string, error) {
					if name == "another format" {
						format = "log 2"
					} else if name == "one bad read" && (p.freezes.Load()-frozen)%2 == 0 {
						return state, format, nil
					}
					return frozenFunc{state, func(w io.Writer) (int64, error) { return fault(release, w) }}, format, nil
				})
				for range 30 {
					c.write("k", "good")
					time.Sleep(checkInterval)
				}

				c.wantFindings(nil, nil)
				if s, _ := c.hosts[3].Replica(c.group); p.freezes.Load() == frozen || !s.Condition.CanLead() {
					t.Errorf("the fault was never met, or the replica is %v", s.Condition)
				}
				if n := c.hosts[1].Stats().Checks.Agreed - agreed; n < 5 {
					t.Errorf("the others have agreed only %d times", n)
				}
			})
		})
	}
}

// To its peers, a node without checks is like one of a version that has none.
func TestNodeWithoutChecksTakesNoPart(t *testing.T) {
	off := func(cfg *flotilla.Config) {
		if cfg.NodeID == 3 {
			cfg.CheckInterval = 0 // the default
		}
	}
	withChecks(t, 3, "embedder", off, func(t *testing.T, c *checkedCluster) {
		check(t, c.hosts[1].Admin().TransferLeader(t.Context(), c.group, 1))
		c.diverge(map[flotilla.NodeID]string{3: "evil"})
		time.Sleep(10 * checkInterval)
		c.wantFindings(nil, nil)
		if c.faults[3].freezes.Load() > 0 || c.hosts[1].Stats().Checks.Agreed == 0 {
			t.Fatal("node 3 was read, or the others were not")
		}
	})
}

func TestHealthyReplicasAreNeverMarkedDiverged(t *testing.T) {
	for kind := range machineKinds {
		t.Run(kind, func(t *testing.T) { withChecks(t, 4, kind, nil, testChurn) })
	}
}

func testChurn(t *testing.T, c *checkedCluster) {
	ctx, cancel := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer cancel()

	// Only a keyspace flushes and sweeps beside a check, so it always gets all writers.
	count := 3
	if testenv.Quick() && c.new != nil {
		count = 1
	}
	for range count {
		g := c.hosts[1].Group(c.group)
		writers.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				result, _ := g.Propose(ctx, c.put(fmt.Sprint("k", rand.IntN(20)), fmt.Sprintf("%100d", i)))
				answer, err := mvccwire.ReadAnswer(result.Value)
				if c.new == nil && err == nil && i%100 == 99 {
					_, _ = g.Propose(ctx, etcdRequest(mvccwire.OpDeleteRange, "k1", "k2"))
					_, _ = g.Propose(ctx, mvccwire.Request(
						mvccwire.OpCompact, mvccwire.AppendInt(nil, 1, answer.Revision),
					))
				}
				time.Sleep(rand.N(60 * time.Millisecond))
			}
		})
	}

	var agreed, installed uint64
	audit := func(id flotilla.NodeID) {
		s := c.hosts[id].Stats()
		agreed = agreed + s.Checks.Agreed
		installed = installed + s.Engine.SnapshotsInstalled
		if s.Checks.Outvoted+s.Checks.Disputed > 0 {
			t.Fatalf("node %d has found a difference: %+v", id, s.Checks)
		}
	}
	// one check may wait long for a member that has gone
	for round := 0; round < 6 || agreed < 15 && round < 24; round++ {
		id := flotilla.NodeID(2 + round%3)
		audit(id)
		[]func(flotilla.NodeID){c.kill, c.stop}[round%2](id)
		time.Sleep(rand.N(2 * checkInterval))
		c.start(id)
		voters := slices.DeleteFunc([]flotilla.NodeID{1, 2, 3, 4}, func(n flotilla.NodeID) bool { return n == id })
		eventually(t, "the group is to move", func() bool {
			return c.hosts[1].Admin().PlaceGroup(ctx, c.group, voters, nil, 0) == nil
		})
		time.Sleep(2 * checkInterval)
	}

	for id := range c.hosts {
		audit(id)
	}
	c.wantFindings(nil, nil)
	if agreed < 15 || installed == 0 {
		t.Fatalf("only %d checks agreed, and %d snapshots were installed", agreed, installed)
	}
}

func TestUnchangedGroupsAreNeitherWokenNorRead(t *testing.T) {
	const groups = 20
	for _, kind := range []string{"kv", "keyspace"} {
		t.Run(kind, func(t *testing.T) {
			withChecks(
				t,
				3,
				kind,
				func(cfg *flotilla.Config) { cfg.Groups = groups },
				func(t *testing.T, c *checkedCluster) {
					for g := flotilla.GroupID(2); g <= groups && c.new != nil; g++ {
						_, err := propose(c.hosts[1], g, string(c.put("k", "good")))
						check(t, err)
					}

					time.Sleep(3 * checkInterval)
					freezes := c.faults[3].freezes.Load()
					if freezes == 0 || c.new != nil && freezes != groups {
						t.Fatalf("%d states were read", freezes)
					}

					for id := range c.Addrs {
						c.stop(id)
						c.start(id)
						c.awaitReady(id)
					}

					time.Sleep(10 * checkInterval)
					for range 100 {
						// group 0 never sleeps
						if awake := c.hosts[3].AwakeReplicas(); len(awake) > 1 {
							t.Fatalf("awake: %+v", awake)
						}
						time.Sleep(checkInterval / 10)
					}

					c.write("k", "good")
					time.Sleep(3 * checkInterval)
					if n := c.faults[3].freezes.Load() - freezes; n != 1 {
						t.Fatalf("%d states were read after the restarts and one write, want 1", n)
					}
				},
			)
		})
	}
}

func TestDivergedReplicaIsFoundAndRebuilt(t *testing.T) {
	for kind := range machineKinds {
		for role, offset := range map[string]flotilla.NodeID{"follower": 0, "leader": 2} {
			t.Run(kind+"/"+role, func(t *testing.T) {
				withChecks(t, 3, kind, nil, func(t *testing.T, c *checkedCluster) {
					testHealing(t, c, (c.leader()+offset)%3+1)
				})
			})
		}
	}
}
