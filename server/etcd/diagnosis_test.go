//go:build integration

package etcd_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/testutil/etcdcaller"
	"flotilla/server/etcd/etcdtest"
)

func TestADiagnosisNeedsNoReplicaOrQuorumAndWakesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		id := c.Create("default")
		for range 2 {
			wantError(t, tryPut(t.Context(), c.Dial(1, "default"), "hot", "value"), nil)
		}

		time.Sleep(time.Minute)
		entry, _ := c.Node(1).Host.View().FindGroup(id)
		voters, outsider := entry.Members.Voters, flotilla.NodeID(1)
		for slices.Contains(voters, outsider) {
			outsider++
		}

		check := func(when string) {
			got := etcdcaller.Browse(c.Node(outsider).Server, "default/diagnosis", "")
			rows := got.Space.Prefixes.Rows
			if len(rows) != 1 || string(rows[0].Prefix) != "hot" || rows[0].HistoryBytes != got.Space.HistoryBytes {
				t.Errorf("%s: got %+v", when, got)
			}
		}
		check("asleep")
		for _, voter := range voters {
			if r, _ := c.Node(voter).Host.Replica(id); !r.Asleep {
				t.Errorf("the replica at node %d is awake", voter)
			}
		}

		s := c.Node(outsider).Keyspaces.Diagnose(t.Context(), diagnose.Query{Group: id}).Space
		if s.HistoryBytes == 0 || s.Prefixes.Rows != nil {
			t.Errorf("without the right to keys: %+v", s)
		}

		c.Kill(voters[0])
		c.Kill(voters[1])
		time.Sleep(10 * time.Second)
		check("without a quorum")
		c.Kill(voters[2])
		diagnosed := c.Node(outsider).Keyspaces.Diagnose(t.Context(), diagnose.Query{Group: id, Keys: true})
		if s := diagnosed.Space; s.Problem == "" {
			t.Errorf("without any replica: %+v", s)
		}
	})
}
