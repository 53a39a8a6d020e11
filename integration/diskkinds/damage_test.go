//go:build integration

package diskkinds_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla"
)

var errDamagedAndReopen = errors.Join(flotilla.ErrDamaged, flotilla.ErrReopen)

// corruptFile restarts a node with a file of group 1 that its machine cannot open.
func (c *cluster) corruptFile(node flotilla.NodeID) {
	c.Stop(node)
	check(c.t, os.WriteFile(filepath.Join(c.dirOf(node, 1), stateFile), []byte(garbage), 0o600))
	c.Restart(node)
}

func TestFailedApplyIsRepaired(t *testing.T) {
	for name, test := range map[string]struct {
		fault     error
		setsAside bool
	}{
		"reopen":             {fault: flotilla.ErrReopen},
		"damaged":            {fault: flotilla.ErrDamaged},
		"damaged and reopen": {fault: errDamagedAndReopen, setsAside: true},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, c *cluster) {
				c.start(3)
				c.write(1, manyCommands)
				node := c.follower(1)
				// The second failure shows that the folders do not pile up.
				for round := range 2 {
					opens := c.opensOf(c.dirOf(node, 1))
					c.failNextApply(c.dirOf(node, 1), test.fault)
					c.write(1, 1)
					c.awaitState(1)
					if c.opensOf(c.dirOf(node, 1)) == opens {
						t.Fatalf("round %d: the machine was not replaced", round)
					}
				}
				if !test.setsAside {
					c.wantNothingAside()
				} else if _, state := c.onlyFolder(node, "damaged", 1); len(state) < manyCommands*commandBytes {
					t.Errorf("the folder has a file of %d bytes", len(state))
				}
			})
		})
	}
}

func TestFileThatDoesNotOpenIsReplacedFromPeers(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		c.write(1, manyCommands)
		c.corruptFile(3)
		c.awaitState(1)
		c.wantNothingAside()
	})
}

func TestDamagedLastCopyStays(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(1)
		c.write(1, manyCommands)
		c.corruptFile(1)
		time.Sleep(time.Minute)
		content, err := os.ReadFile(filepath.Join(c.dirOf(1, 1), stateFile))
		if replica, _ := c.Node(1).Replica(1); replica.Err == nil || string(content) != garbage {
			t.Fatalf("the replica has the fault %v, and the file has %.20q, %v", replica.Err, content, err)
		}

		// With ErrReopen, the node rebuilds the state from its own snapshot.
		c.corrupt = errDamagedAndReopen
		c.Restart(1)
		c.awaitState(1)
		if _, state := c.onlyFolder(1, "damaged", 1); string(state) != garbage {
			t.Errorf("the folder has the file %.20q", state)
		}
	})
}
