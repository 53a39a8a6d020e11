package steward

import (
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// watchedCluster lets the steward of node 1 observe five nodes, second by second.
type watchedCluster struct {
	s          *Steward
	view       *catalog.View
	down       []wire.NodeID
	now        time.Time
	conditions placement.Conditions
}

func newWatchedCluster() *watchedCluster {
	c := &watchedCluster{s: New(Config{Self: 1, Silence: time.Second}), view: fiveNodes()}
	c.view.Groups[0].Settings.ReplaceAfter = 900
	for i := range c.view.Topology.Nodes {
		c.view.Topology.Nodes[i].Generation = 1
	}
	return c
}

func (c *watchedCluster) alive(n wire.NodeID) bool { return !slices.Contains(c.down, n) }

func (c *watchedCluster) pass(seconds int) {
	for range seconds {
		c.now = c.now.Add(time.Second)
		c.conditions = c.s.observeAbsences(c.view, c.alive, c.now)
	}
}

// change edits a copy of the catalog, because the steward compares it with the last one.
func (c *watchedCluster) change(edit func(*catalog.View)) {
	next := *c.view
	next.Topology.Nodes, next.Groups = slices.Clone(next.Topology.Nodes), slices.Clone(next.Groups)
	next.Topology.Version++
	edit(&next)
	c.view = &next
}

func (c *watchedCluster) join() {
	c.change(func(v *catalog.View) {
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{ID: 6, State: catalog.NodeActive, Generation: 1})
	})
}

// plansToReplace reports whether the keyspace is to do without node n.
func (c *watchedCluster) plansToReplace(n wire.NodeID) bool {
	return slices.ContainsFunc(c.conditions.Plan(c.view), func(change catalog.Change) bool {
		placed, ok := change.(catalog.PlaceGroup)
		return ok && placed.ID == 1 && !slices.Contains(placed.Voters, n)
	})
}

func TestNodeThatJoinsCutsTheWaitForADeadOne(t *testing.T) {
	die := func(c *watchedCluster) { c.down = append(c.down, 3) }
	join := (*watchedCluster).join
	wait := func(seconds int) func(*watchedCluster) {
		return func(c *watchedCluster) { c.pass(seconds) }
	}
	edit := func(edit func(*catalog.View)) func(*watchedCluster) {
		return func(c *watchedCluster) { c.change(edit) }
	}
	areDown := func(nodes ...wire.NodeID) func(*watchedCluster) {
		return func(c *watchedCluster) { c.down = nodes }
	}
	startAsNewcomer := func(c *watchedCluster) {
		c.s = New(Config{Self: 6, Silence: time.Second})
		c.view.Identity.NodeID, c.view.Incarnation = 6, 1
		c.view.Groups[0].Since = []catalog.Since{{Node: 6, Index: 9}}
	}
	maintenance := edit(func(v *catalog.View) { v.Groups[0].Settings.Maintenance = []wire.NodeID{3} })
	off := edit(func(v *catalog.View) { v.Groups[0].Settings.ReplaceAfter = catalog.Never })
	newDisk := edit(func(v *catalog.View) { v.Topology.Nodes[3].Generation++ })
	drain := edit(func(v *catalog.View) { v.Topology.Nodes[5].State = catalog.NodeDraining })

	type steps = []func(*watchedCluster)
	for name, row := range map[string]struct {
		steps    steps
		replaced bool
	}{
		"nobody joins":                  {steps{die, wait(800)}, false},
		"a join after a minute":         {steps{die, wait(61), join, wait(1)}, true},
		"within the minute":             {steps{die, wait(5), join, wait(50)}, false},
		"once the minute is over":       {steps{die, wait(5), join, wait(57)}, true},
		"before the death is noticed":   {steps{join, wait(2), die, wait(62)}, true},
		"a spare node from before":      {steps{join, wait(10), die, wait(800)}, false},
		"it was back in between":        {steps{die, join, wait(30), areDown(), wait(1), die, wait(800)}, false},
		"the newcomer is down":          {steps{die, join, wait(10), areDown(3, 6), wait(800)}, false},
		"the newcomer is drained":       {steps{die, join, wait(10), drain, wait(800)}, false},
		"the newcomer plans":            {steps{die, join, startAsNewcomer, wait(62)}, true},
		"a member only gets a new disk": {steps{die, wait(61), newDisk, wait(700)}, false},
		"maintenance":                   {steps{maintenance, die, wait(61), join, wait(700)}, false},
		"replace-after off":             {steps{off, die, wait(61), join, wait(700)}, false},
	} {
		c := newWatchedCluster()
		c.pass(1)
		for _, step := range row.steps {
			step(c)
		}
		if got := c.plansToReplace(3); got != row.replaced {
			t.Errorf("%s: node 3 is replaced: %v, under %+v", name, got, c.conditions)
		}
	}
}

func TestNodeThatJoinsEndsNoSharedOutage(t *testing.T) {
	c := newWatchedCluster()
	c.view.Groups[1] = catalog.Group{ID: 1, Name: "k", Voters: []wire.NodeID{1, 2, 3, 4, 5}}.Founded()
	c.view.Groups[1].Settings.Replication = 5
	c.down = []wire.NodeID{2, 3}
	c.pass(61)
	c.join()
	c.pass(61)
	if c.plansToReplace(2) || c.plansToReplace(3) {
		t.Errorf("a third of the cluster is down, and is replaced: %+v", c.conditions)
	}
}
