//go:build integration

package library_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestNewClusterServesAtTheTopLevel(t *testing.T) {
	for _, n := range []int{1, 3, 7} { // of seven initial members, two are learners of group 0
		simulated(t, n, func(_ *testing.T, c *testCluster) {
			c.openAll()
			c.wantLevel(level.Top)
		})
	}
}

// A joiner that is admitted before the founder has raised the level would keep the cluster at the
// minimum serving level, without a founding mark. That moment is short, so the joiner starts at
// many times.
func TestEarlyJoinerLeavesANewClusterAtTheTopLevel(t *testing.T) {
	for delay := time.Duration(0); delay < 100*time.Millisecond; delay += 10 * time.Millisecond {
		simulated(t, 2, func(t *testing.T, c *testCluster) {
			c.change = func(cfg *flotilla.Config) {
				cfg.InitialCluster, cfg.FoundingWait, cfg.Bootstrap = nil, -1, cfg.NodeID == 1
				if !cfg.Bootstrap {
					cfg.Join = []string{c.Addrs[1]}
				}
			}
			founder := c.open(1)
			time.Sleep(delay)
			c.awaitReady(c.open(2).NodeID())
			c.wantLevel(level.Top)
			if mark := founder.View().Founded(); mark <= wire.FoundingUnmarked {
				t.Errorf("the cluster has the founding mark %d", mark)
			}
		})
	}
}

func TestCommandAboveTheLevelStaysOutOfTheLog(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.runAs(level.MinServing, 3)
		c.openAll()
		sleepFor(t, time.Second)
		for id, h := range c.hosts {
			_, err := h.Group(0).Propose(t.Context(), catalog.ReleaseFollower{HistoryHash: 1}.Append(nil))
			if flotilla.CodeOf(err) != flotilla.CodeNotApplied ||
				!strings.Contains(fmt.Sprint(err), level.FinalizeCommand) {
				t.Errorf("at node %d: %v", id, err)
			}
		}
	})
}
