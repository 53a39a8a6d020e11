package diskkinds_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
)

func TestLostShardIsRestoredUnderItsName(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		old, err := c.Node(1).Admin().EnsureNamedGroup(c.ctx(), "orders", flotilla.GroupSpec{Kind: kind, Replicas: 1})
		check(t, err)
		c.write(old.ID(), 3)
		holder := c.Leader(old.ID())
		var export bytes.Buffer
		_, err = c.Node(holder).Group(old.ID()).Export(c.ctx(), &export)
		check(t, err)

		c.Kill(holder)
		time.Sleep(5 * time.Second)
		node := c.Node(c.Running()[0])
		recovered, err := node.Recover(c.ctx(), flotilla.Lost{Nodes: []flotilla.NodeID{holder}})
		if len(recovered.Failed) != 1 || !strings.Contains(recovered.Failed[0].Problem, "ForceRestoreGroup") {
			t.Errorf("the recovery gives %+v, %v", recovered, err)
		}
		successor, err := node.Admin().ForceRestoreGroup(c.ctx(), old.ID(), &export)
		check(t, err)

		shard, err := node.NamedGroup(c.ctx(), "orders")
		check(t, err)
		got, err := shard.QueryWait(c.ctx(), nil)
		if shard.ID() != successor || string(got) != "3072" || slices.Contains(node.Groups(), old.ID()) {
			t.Errorf("the name has group %d with the state %q (%v), want group %d with 3072", shard.ID(), got, err, successor)
		}
		c.eventually("the successor has the shard's number of replicas", func() bool {
			row, _ := node.View().FindGroup(successor)
			return len(row.Members.Voters) == 1
		})
	})
}

// Each copy restarts a replica, so the group may elect a leader between the steps of a replacement.
func TestElectionCausesNoSecondCopy(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.start(3)
		c.write(1, manyCommands)
		// A replacement that fails after the copies leaves the group as it is.
		_, err := c.Node(1).Admin().ForceRestoreGroup(c.ctx(), 1, bytes.NewReader(nil))
		if flotilla.CodeOf(err) != flotilla.CodeBadRequest {
			t.Fatalf("a replacement by an empty file: %v", err)
		}
		check(t, c.Node(1).Admin().TransferLeader(c.ctx(), 1, c.follower(1)))
		time.Sleep(time.Second)

		_, err = c.Node(1).Admin().ForceReplaceGroup(c.ctx(), 1)
		check(t, err)
		for _, id := range c.Running() {
			c.onlyFolder(id, "recovery", 1)
		}
	})
}
