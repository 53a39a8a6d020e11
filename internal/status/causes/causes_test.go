package causes

import (
	"fmt"
	"slices"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/raft/wire"
)

func TestListsAreShortened(t *testing.T) {
	f := folder{st: &protocol.Status{Keyspaces: []protocol.KeyspaceStatus{{Name: "b"}, {Name: "e"}}}}
	for text, want := range map[string]string{
		"in keyspace a":                             "in keyspace a",
		"keyspaces a, b are suspended":              "keyspaces a and b are suspended",
		"in keyspaces a, b, c, d, e":                "in 5 keyspaces (a, b, c, ...)",
		"in keyspaces a, b and 1002 more: why":      "in 1,004 keyspaces (a, b, ...): why",
		"of keyspaces a, b, and of 4 other groups":  "of keyspaces a and b, and of 4 other groups",
		"on nodes 1, 2, 3":                          "on nodes 1, 2 and 3",
		"between nodes 1 and 2":                     "between nodes 1 and 2",
		"in group 7 (a)":                            "in keyspace a",
		"in groups 3, 4 and group 7 (a)":            "in keyspace a and groups 3 and 4",
		"in groups 0, 7 (a), 8 (b) and 1000 more":   "in 1,003 groups",
		"group 0 has no majority, in groups 10, 11": "group 0 has no majority, in groups 10 and 11",
	} {
		if got := f.shorten(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// Situations with groups are in TestStatusFitsOneScreen, in the package of the command.
func TestCauses(t *testing.T) {
	on := func(id wire.NodeID, kind *findings.Kind) protocol.Finding {
		return emit.OnNode(id, kind, fmt.Sprintf("node %d: %s", id, kind.Code), "act")
	}
	type found = []protocol.Finding
	for name, c := range map[string]struct {
		found
		want []string
	}{
		"a consequence on the same node": {found{on(2, findings.NodeFailed), on(2, findings.Disk), on(2, findings.DiskLow)}, []string{"disk 3"}},
		"but not on another":             {found{on(1, findings.NodeFailed), on(2, findings.Disk)}, []string{"node_failed 1", "disk 1"}},
		"a slow disk explains no damage": {
			found{on(2, findings.DiskSlow), on(2, findings.ReplicaOutOfService)},
			[]string{"disk_slow 1", "replica_out_of_service 1"},
		},
		"a consequence anywhere": {found{on(1, findings.BackupBehind), on(2, findings.BackupFailing), on(3, findings.BackupFailing)}, []string{"backup_failing 3"}},
		"a rolling upgrade":      {found{on(0, findings.UpgradePending), on(0, findings.Versions)}, []string{"versions 2"}},
		"a tenant that is refused comes first": {
			found{{Level: protocol.LevelWarning, Code: "of_another_version"}, on(1, findings.ChecksOff), on(0, findings.KeyspaceFull)},
			[]string{"keyspace_full 1", "checks_off 1", "of_another_version 1"},
		},
		"a foreign node that the survey also calls down": {
			found{on(3, findings.NodeForeign), emit.Finding(findings.NodeDown, "no contact with node 3", "act")},
			[]string{"node_foreign 2"},
		},
		"different steps stay apart": {
			found{emit.Finding(findings.LimitNear, "a", "remove nodes"), emit.Finding(findings.LimitNear, "b", "delete keyspaces")},
			[]string{"limit_near 1", "limit_near 1"},
		},
	} {
		var got []string
		for _, cause := range Of(&protocol.Status{Findings: c.found}).Causes {
			got = append(got, fmt.Sprint(cause.Code, " ", len(cause.Findings)))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// An embedder or a node of another version may word a finding in any way.
func TestFindingWithoutANodeKeepsItsText(t *testing.T) {
	for _, kind := range findings.Table {
		got := Of(&protocol.Status{
			Findings: []protocol.Finding{emit.Finding(kind, "something is wrong", "act")},
		}).Causes
		if len(got) != 1 || got[0].Text != "Something is wrong" || got[0].Next != "act" {
			t.Errorf("%s: got %+v", kind.Code, got)
		}
	}
}

func TestWaitingFounderHidesNothingInARunningCluster(t *testing.T) {
	st := &protocol.Status{Summary: protocol.Summary{GroupsLed: 1}, Findings: []protocol.Finding{
		emit.OnNode(3, findings.FoundersAwaited, "the first start waits for node 1", "act"),
		emit.OnNode(2, findings.ReplicaOutOfService, "node 2 is out of service in group 7", "act"),
	}}
	if got := Of(st).Causes; len(got) != 2 {
		t.Errorf("got %+v", got)
	}
}
