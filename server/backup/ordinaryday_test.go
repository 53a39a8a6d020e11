//go:build integration

package backup_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/host/cluster/clocks"
	"flotilla/internal/host/replica/aside"
	"flotilla/server/backup/internal/contents"
)

// Files are set aside only across a break in a group's history. Otherwise the folders, which never
// expire, would fill the disks of a cluster in which nothing has gone wrong.
func TestADayOfMovesAndRestoresSetsNothingAside(t *testing.T) {
	simulateRunning(t, 4, func(t *testing.T, c *cluster) {
		id := c.create("a")
		var replaced []flotilla.GroupID
		for round := range 3 {
			leader := c.leader(id)
			check(t, c.write(leader, id, put(fmt.Sprint(round), "v", 0)))
			replaced = append(replaced, id)
			id = c.replace(leader, "a", id).Group

			drained := c.leader(id).Host.NodeID()
			check(t, leader.Host.Admin().DrainNode(t.Context(), drained))
			c.wait(10 * time.Second)
			if g, _ := leader.Host.View().FindGroup(id); g.Members.Contains(drained) {
				t.Fatalf("the replica at node %d has not moved", drained)
			}
			check(t, leader.Host.Admin().UndrainNode(t.Context(), drained))
		}

		c.killAll() // a day with the nodes' timers would take long
		c.wait(25 * time.Hour)
		// The downtime counts only if the nodes have forgotten their former clocks.
		for node := range c.Addrs {
			c.remove(filepath.Join(c.DirOf(node), clocks.File))
		}
		c.startAll()
		c.wait(90 * time.Second)
		view := c.nodes[1].Host.View()
		if slices.ContainsFunc(replaced, func(old flotilla.GroupID) bool { return !contents.IsDeleted(view, old) }) {
			t.Errorf("the replaced keyspaces have not expired: %v", view.Keyspaces())
		}

		for node := range c.Addrs {
			if folders, err := aside.List(c.DirOf(node)); err != nil || len(folders) > 0 {
				t.Errorf("node %d has set aside %v: %v", node, folders, err)
			}
		}
	})
}
