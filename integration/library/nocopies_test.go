//go:build integration

package library_test

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// The tests in this file run a machine with StateSize on fake time.

const (
	smallBlob = 1 << 10
	// afterCopiesGo is longer than the 30 election timeouts for which a copy is kept.
	afterCopiesGo = 20 * time.Second
)

// blobCluster has a machine of type blobs as its group 1.
type blobCluster struct {
	*testCluster
	machines map[flotilla.NodeID]*blobs
	stored   int
}

// withBlobs runs test with three nodes that are not open yet.
func withBlobs(t *testing.T, test func(*testing.T, *blobCluster)) {
	simulated(t, 3, func(t *testing.T, base *testCluster) {
		c := &blobCluster{testCluster: base, machines: map[flotilla.NodeID]*blobs{}}
		c.change = func(cfg *flotilla.Config) {
			if c.machines[cfg.NodeID] == nil {
				c.machines[cfg.NodeID] = newBlobs(t)
			}
			m, made := c.machines[cfg.NodeID], 0
			cfg.Groups, cfg.SnapshotThreshold = 1, 16<<10
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine {
				made++
				if made > 1 {
					t.Errorf("node %d makes a second machine on the same file", cfg.NodeID)
				}
				return m
			}
		}
		test(t, c)
	})
}

func newBlobs(t *testing.T) *blobs {
	m, err := openBlobs(filepath.Join(t.TempDir(), "blobs.db"))
	check(t, err)
	t.Cleanup(func() { check(t, m.db.Close()) })
	return m
}

// store adds n blobs through node 1.
func (c *blobCluster) store(n int) {
	c.t.Helper()
	for range n {
		_, err := propose(c.hosts[1], 1, string(blobCommand(c.stored, smallBlob)))
		check(c.t, err)
		c.stored++
	}
	sleepFor(c.t, time.Second)
}

// fill opens the nodes, and stores so much that their logs are shortened.
func (c *blobCluster) fill() {
	c.t.Helper()
	c.openAll()
	c.store(150)
}

// copiesIn returns the names of the snapshot files of group 1 in a data directory.
func copiesIn(t testing.TB, dir string) []string {
	names, err := filepath.Glob(filepath.Join(dir, "snap", "1", "*.snap"))
	check(t, err)
	return names
}

func (c *blobCluster) wantCopies(when string, want bool) {
	c.t.Helper()
	for id := range c.hosts {
		if names := copiesIn(c.t, c.DirOf(id)); (len(names) > 0) != want {
			c.t.Fatalf("%s, node %d has the copies %v", when, id, names)
		}
	}
}

// awaitState waits until the replica at each running node serves, and has all blobs.
func (c *blobCluster) awaitState() {
	c.t.Helper()
	want := blobSummary(c.stored, smallBlob)
	for id, h := range c.hosts {
		eventually(c.t, "node "+id.String()+" has all blobs", func() bool {
			replica, here := h.Replica(1)
			got, err := c.machines[id].Query(nil)
			return here && replica.Err == nil && err == nil && string(got) == want
		})
	}
}

// loseStates stops all nodes, and starts them again with empty machines at the nodes in lost.
func (c *blobCluster) loseStates(lost ...flotilla.NodeID) {
	c.closeAll()
	for _, id := range lost {
		delete(c.machines, id)
	}
	for id := range c.Addrs {
		c.open(id)
	}
}

func TestCopyGoesAfterItHasServed(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		c.fill()
		c.wantCopies("after writes", false)

		// A follower that was away gets a copy, although the group is idle by then.
		c.close(3)
		sleepFor(t, 2*time.Second)
		c.store(150)
		c.open(3)
		c.awaitState()
		if len(copiesIn(t, c.DirOf(3))) == 0 {
			t.Fatal("the follower has caught up without a snapshot")
		}
		// A restart must not make the nodes forget their copies.
		c.restartOnly(1, 2, 3)
		sleepFor(t, afterCopiesGo)
		c.wantCopies("after a transfer", false)

		transferTo(t, c.testCluster, 1, 1)
		_, err := c.hosts[1].Group(1).Export(t.Context(), io.Discard)
		check(t, err)
		c.store(40)
		if len(copiesIn(t, c.DirOf(1))) != 1 {
			t.Fatal("a later snapshot has removed a copy that was just used")
		}
		sleepFor(t, afterCopiesGo)
		c.wantCopies("after an export", false)

		c.restartOnly(1, 2, 3)
		c.awaitState()
		c.wantCopies("after a restart", false)
		if replica, _ := c.hosts[1].Replica(1); replica.Snapshot == 0 {
			t.Error("after a restart there is no reference, and so no size")
		}
	})
}

// The majority has lost its state, so the group cannot rebuild the replicas by changing members.
func TestOneMachineWithoutCopiesRepairsTheOthers(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		c.fill()
		c.loseStates(1, 2)
		c.awaitState()
		c.store(1)
		sleepFor(t, afterCopiesGo)
		c.awaitState()
		c.wantCopies("after the repair", false)
	})
}

func TestGroupThatIsLostEverywhereLeavesNodesReady(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		c.fill()
		c.loseStates(1, 2, 3)
		for id, h := range c.hosts {
			c.awaitReady(id)
			if replica, _ := h.Replica(1); !errors.Is(replica.Err, multiraft.ErrNoState) {
				t.Errorf("the replica at node %d says %v", id, replica.Err)
			}
		}
	})
}

func TestOnlyVoterKeepsItsCopy(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		c.fill()
		check(t, c.hosts[1].Admin().Set(t.Context(), "replication", "1"))
		var last flotilla.NodeID
		eventually(t, "one member", func() bool {
			g, _ := c.hosts[1].View().FindGroup(1)
			last = g.Members.Voters[0]
			return len(g.Members.Members()) == 1
		})
		sleepFor(t, afterCopiesGo)

		c.loseStates(last)
		eventually(t, "the state is rebuilt from the copy", func() bool {
			got, err := c.machines[last].Query(nil)
			return err == nil && string(got) == blobSummary(c.stored, smallBlob)
		})
	})
}

func TestSalvageNeedsTheFilesOfAMachineWithoutCopies(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		c.fill()
		c.closeAll()
		var rebuilt *blobs
		cfg := salvage.Config{
			Dirs:    []string{c.DirOf(1), c.DirOf(2)},
			Archive: filepath.Join(c.Dir, "salvaged"),
			NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) {
				rebuilt = newBlobs(t)
				return rebuilt, nil
			},
		}
		_, err := salvage.Save(context.Background(), cfg)
		if !errors.Is(err, salvage.ErrLoss) && !errors.Is(err, salvage.ErrEmpty) {
			t.Fatalf("without Kept, Save says %v", err)
		}

		machines := map[string]*blobs{c.DirOf(1): c.machines[1], c.DirOf(2): c.machines[2]}
		cfg.Kept = func(dir string, _ wire.ClusterID) ([]salvage.Kept, error) {
			m := machines[dir]
			write := func(w io.Writer) error {
				frozen, err := m.Freeze()
				if err != nil {
					return err
				}
				_, err = frozen.WriteTo(w)
				return errors.Join(err, frozen.Close())
			}
			return []salvage.Kept{{Path: m.db.Path(), Group: 1, Index: m.Applied(), Write: write}}, nil
		}
		// The machine does not know the term of its last entry. Unless a log has recorded that
		// entry as committed, Save cannot rule out later ones.
		cfg.AcceptLoss = true
		report, err := salvage.Save(context.Background(), cfg)
		check(t, err)
		t.Logf("%+v", report.Groups[1])
		if got, _ := rebuilt.Query(nil); string(got) != blobSummary(c.stored, smallBlob) {
			t.Errorf("the salvaged state is %s", got)
		}
	})
}

// Only the files of the machines have the state, so the nodes cannot set it aside.
func TestForcedReplacementErasesAMachinesFilesOnlyIfAccepted(t *testing.T) {
	withBlobs(t, func(t *testing.T, c *blobCluster) {
		configure := c.change
		c.change = func(cfg *flotilla.Config) {
			configure(cfg)
			ofGroup1 := cfg.NewMachine
			cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
				if id == 1 {
					return ofGroup1(id)
				}
				return newBlobs(t)
			}
		}
		c.fill()
		h := c.hosts[1]
		next := h.View().NextGroupID()
		_, err := h.Admin().ForceReplaceGroup(t.Context(), 1)
		if flotilla.CodeOf(err) != flotilla.CodeUnsafe || h.View().NextGroupID() != next {
			t.Fatalf("the replacement ends with %v, and the cluster has the groups %v", err, h.Groups())
		}
		c.store(1)
		c.awaitState()

		_, err = h.Admin().ForceReplaceGroup(t.Context(), 1, flotilla.AcceptLoss)
		check(t, err)
		for id, m := range c.machines {
			eventually(t, "node "+id.String()+" erases the state", func() bool { return !m.HasState() })
		}
	})
}
