//go:build e2e && upgrade

package integration

import (
	"fmt"
	"strings"
	"testing"
)

// A command with a name would stop group 0 at a node that knows no keyspaces.
func TestFirstKeyspaceWaitsForTheUpgrade(t *testing.T) {
	c := prepareCluster(t, 3)
	newBinary := c.bin
	c.bin = oldProgram(t)
	c.startAll(t)
	if _, err := c.Command("keyspace", "list"); err == nil {
		t.Fatal("this test is for version 0.1, but the older program has keyspaces")
	}

	create := func(name string, wants ...string) {
		c.eventually(t, "the answer to a creation", func() error {
			_, err := run(
				newBinary,
				"keyspace",
				"create",
				name,
				"--endpoints",
				c.Endpoints()[0],
				"--tls-dir",
				c.AdminCertificate(),
			)
			said := fmt.Sprint(err)
			for _, want := range wants {
				if strings.Contains(said, want) {
					return nil
				}
			}
			return fmt.Errorf("want one of %q: %s", wants, said)
		})
	}
	for i, old := range []string{"remove nodes 2, 3", "remove node 3", ""} {
		c.stopAndIdentify(t, i+1)
		c.nodes[i].bin = newBinary
		c.startNode(t, i+1)
		if old != "" {
			create("early", old)
		}
	}
	create("late", "<nil>", "exists")
	c.surveysAll(t, 1)
}
