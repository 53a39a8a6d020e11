//go:build integration

package library_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
)

// Group 0 knows only of the damage that was reported, so it accepts the first of two reports
// although the group has no majority left. That replica must stay, and must count again if its
// damage turns out to have been transient.
func TestTwoDamagedReplicasAreBothKept(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[3], 1, 5)
		for _, id := range []flotilla.NodeID{1, 2} {
			c.hosts[id].ReportDamage(1, errors.New("a bad read"))
		}

		var lost []flotilla.NodeID
		eventually(t, "one report is accepted", func() bool {
			g, _ := c.hosts[3].View().FindGroup(1)
			lost = g.Lost
			return len(lost) > 0
		})
		time.Sleep(5 * time.Second)
		for id := range c.hosts {
			if _, here := c.replica(id, 1); !here {
				t.Fatalf("node %d has dropped its replica, which nothing can replace", id)
			}
		}

		c.close(lost[0])
		c.open(lost[0])
		eventually(t, "the group has a majority again", func() bool {
			_, err := c.hosts[3].Group(1).Query(t.Context(), nil)
			return err == nil
		})
		time.Sleep(5 * time.Second)
		if s, _ := c.replica(3, 1); !slices.Contains(s.Voters, lost[0]) {
			t.Fatalf("the voters are %v: the group has removed one that its majority needs", s.Voters)
		}

		c.close(3 - lost[0])
		c.open(3 - lost[0])
		c.awaitRepaired(lost[0], 3, map[flotilla.GroupID]uint64{1: 5})
	})
}

// A program may take its time to open a superseded node again. Each further replacement of the disk
// meanwhile would have group 0 remove the node and add it again.
func TestSupersededDiskIsReplacedOnce(t *testing.T) {
	for name, marks := range map[string]bool{"the directory is marked": true, "the mark cannot be written": false} {
		t.Run(name, func(t *testing.T) {
			simulated(t, 3, func(t *testing.T, c *testCluster) {
				c.openAll()
				registered := func() uint64 {
					n, _ := c.hosts[1].View().Topology.Find(3)
					return uint64(n.Generation)
				}
				if !marks {
					check(t, os.MkdirAll(filepath.Join(c.DirOf(3), "superseded", "in the way"), 0o700))
				}

				old := registered()
				c.hosts[3].ReportDamage(0, errors.New("a bad read"))
				eventually(t, "the disk is given up", func() bool { return registered() != old })
				first := registered()
				for range 30 {
					time.Sleep(200 * time.Millisecond)
					if registered() != first {
						t.Fatal("the disk was replaced again")
					}
				}
				if failed := errors.Is(c.hosts[3].Err(), flotilla.ErrSuperseded); failed != marks {
					t.Fatalf("node 3: %v", c.hosts[3].Err())
				}
			})
		})
	}
}
