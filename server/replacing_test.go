//go:build integration

package server

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/poll"
	"flotilla/raft/wire"
)

// join starts a new node, which joins through the nodes that have run.
func (c *pathCluster) join(id wire.NodeID) {
	members := c.AddrsOf(c.IDs()...)
	c.Add(id)
	c.edit = func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Join = nil, members }
	c.Start(id)
}

// await waits until done, and fails the test after limit.
func (c *pathCluster) await(what string, limit time.Duration, done func() bool) {
	c.t.Helper()
	poll.Every(250*time.Millisecond).For(limit).Until(c.t, what, done)
}

// awaitWhole waits as an autoscaling group does, for /readyz?whole at one node.
func (c *pathCluster) awaitWhole(at wire.NodeID, limit time.Duration) {
	c.t.Helper()
	c.await("the cluster is whole", limit, func() bool {
		answer := httptest.NewRecorder()
		c.Nodes[at].server.readyz(answer, httptest.NewRequest(http.MethodGet, "/readyz?whole", nil))
		return answer.Code == http.StatusOK
	})
}

func TestMachinesReplaceEachOtherByTheProbeAlone(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		orFatal(t, c.Nodes[1].host.Admin().Set(t.Context(), "remove-after", "20s"))
		running := []wire.NodeID{1, 2, 3}
		for _, round := range []struct{ gap, limit time.Duration }{
			{0, 75 * time.Second},
			{70 * time.Second, 10 * time.Second},
			{5 * time.Second, 70 * time.Second},
		} {
			old, next := running[0], running[2]+1
			running = append(running[1:], next)
			c.Kill(old)
			killed := time.Now()
			time.Sleep(round.gap) // the new machine boots
			c.join(next)
			c.awaitWhole(next, round.limit)
			if took := time.Since(killed); took < time.Minute {
				t.Errorf("node %d is replaced after only %v", old, took)
			}
			for g := range c.Nodes[next].host.View().Live() {
				if !slices.Equal(g.Members.Voters, running) {
					t.Fatalf("node %d says whole, while group %d has the voters %v", next, g.ID, g.Members.Voters)
				}
			}
		}

		c.await("the founders are removed", 90*time.Second, func() bool {
			return slices.Equal(c.Nodes[6].host.View().Members(), running)
		})
		time.Sleep(5 * time.Second) // the other nodes learn of it
		c.wantCauses(6)
	})
}

func TestDeadMemberIsRemovedAcrossAChangeOfLeader(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		admin := c.Nodes[2].host.Admin()
		orFatal(t, admin.Set(t.Context(), "replace-after", "10s"))
		orFatal(t, admin.Set(t.Context(), "remove-after", "30s"))
		orFatal(t, admin.TransferLeader(t.Context(), wire.MetadataGroup, 2))
		c.Kill(1)
		c.join(4)
		c.awaitWhole(4, 30*time.Second)
		isRemoved := func() bool {
			n, _ := c.Nodes[4].host.View().Topology.Find(1)
			return n.State == catalog.NodeRemoved
		}

		time.Sleep(20 * time.Second) // most of remove-after
		if isRemoved() {
			t.Fatal("node 1 is removed early")
		}
		c.edit = func(cfg *flotilla.Config) { cfg.InitialCluster = nil }
		c.Kill(2)
		c.Start(2)
		c.await("node 1 is removed", 20*time.Second, isRemoved)
		c.awaitWhole(4, 10*time.Second)

		c.Start(1)
		c.await("node 1 learns of its removal", 30*time.Second, func() bool {
			return errors.Is(c.Nodes[1].host.Err(), flotilla.ErrRemoved)
		})
		c.wantCauses(4)
	})
}
