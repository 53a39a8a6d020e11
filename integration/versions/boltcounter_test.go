//go:build e2e && upgrade

package versions_test

import (
	"fmt"
	"strconv"
	"testing"

	"flotilla/integration/internal/testbed"
)

// The Close of boltcounter's machine erases its state, and its snapshots are no copies. So a node
// that called Close at a shutdown would lose the counters when all nodes stop.
func TestBoltcounterSurvivesAnUpgradeAndAStopOfAllNodes(t *testing.T) {
	released := program{bin: buildReleased(t, "boltprogram")}
	current := program{bin: buildCurrent(t, "boltprogram")}
	c := newProcesses(t, testbed.TempDir(t, "", "boltcounter"))
	c.found(released, released, released)

	value := 0
	add := func(n int) {
		t.Helper()
		for range n {
			value++
			if got := c.await(1+value%3, fmt.Sprint("x/add?", value)); got != strconv.Itoa(value) {
				t.Fatalf("the counter is %s after %d increments", got, value)
			}
		}
	}
	stopAll := func() {
		t.Helper()
		for id := 1; id <= 3; id++ {
			c.stop(id)
		}
		c.found(current, current, current)
		for id := 1; id <= 3; id++ {
			if got := c.await(id, "x/get"); got != strconv.Itoa(value) {
				t.Fatalf("after a stop of all nodes, node %d counts %s of %d increments", id, got, value)
			}
		}
	}

	add(200)
	for id := 1; id <= 3; id++ {
		c.roll(id, current)
		add(50)
	}
	stopAll()
	c.await(1, "x/finalize")
	add(200)
	stopAll()
}
