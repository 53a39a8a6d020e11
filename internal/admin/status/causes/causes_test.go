package causes

import (
	"fmt"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

var act = phrase.Next("act", "act")

// Situations with groups are in TestStatusFitsOneScreen, in the package of the command.
func TestCauses(t *testing.T) {
	on := func(id wire.NodeID, kind *findings.Kind) protocol.Finding {
		return emit.OnNode(id, kind, phrase.Of("node %d: %s", id, kind.Code), act)
	}
	between := func(from, to wire.NodeID, kind *findings.Kind) protocol.Finding {
		f := emit.Finding(kind, phrase.Of("%d to %d", from, to), act)
		f.From, f.To = from, to
		return f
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
			found{on(3, findings.NodeForeign), emit.Finding(findings.NodeDown, phrase.Words("no contact with node 3"), act)},
			[]string{"node_foreign 2"},
		},
		"a broken path to a node that an older survey calls down": {
			found{between(1, 3, findings.PathOneWay), on(0, findings.NodeDown), on(3, findings.NodeFlapping)},
			[]string{"path_one_way 3"},
		},
		"loss explains what is slow at its ends": {
			found{
				between(1, 3, findings.PathLossy), between(3, 1, findings.PathLossy),
				on(3, findings.ReplicaLagging), on(3, findings.NodeSilent), on(2, findings.ReplicaLagging),
			},
			[]string{"path_lossy 4", "replica_lagging 1"},
		},
		"a path explains no damage": {
			found{between(1, 3, findings.PathTooNarrow), on(1, findings.ReplicaOutOfService)},
			[]string{"path_too_narrow 1", "replica_out_of_service 1"},
		},
		"different steps stay apart": {
			found{
				emit.Finding(findings.LimitNear, phrase.Words("a"), phrase.Next("remove_nodes", "remove nodes")),
				emit.Finding(findings.LimitNear, phrase.Words("b"), phrase.Next("delete_groups", "delete keyspaces")),
			},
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
			Findings: []protocol.Finding{{Level: kind.Level, Code: kind.Code, Text: "something is wrong", Next: "act"}},
		}).Causes
		if len(got) != 1 || got[0].Text != "Something is wrong" || got[0].Next != "act" {
			t.Errorf("%s: got %+v", kind.Code, got)
		}
	}
}

func TestWordingChangesNoCause(t *testing.T) {
	tenant := func(name, advice string) protocol.Finding {
		return emit.Finding(findings.LinkQuota, phrase.Words("full"), phrase.Next("raise", advice).For(name))
	}
	st := &protocol.Status{Findings: []protocol.Finding{
		// Neither text begins with the node that it is about.
		emit.About(3, findings.NodeSilent, phrase.Words("node 1 has heard nothing from its peer"), act),
		emit.About(3, findings.ReplicaLagging, phrase.Words("a replica lags"), act),
		// One step in two wordings makes one cause, whose reason is not what follows a colon.
		emit.OnNode(1, findings.Disk, phrase.Of("%s (alas: at node 1)", phrase.Detail("it is full")), act),
		emit.OnNode(2, findings.Disk, phrase.Words("no space"), phrase.Next(act.Name, "do something")),
		// Two steps in one wording stay apart, and so does one step for two keyspaces.
		emit.Finding(findings.LimitNear, phrase.Words("near"), phrase.Next("remove_nodes", "act")),
		emit.Finding(findings.LimitNear, phrase.Words("near"), phrase.Next("delete_groups", "act")),
		tenant("a", "raise the quota of {keyspace}"),
		tenant("b", "raise the quota of {keyspace}"),
		tenant("b", "give {keyspace} more space"),
	}}
	checkCauses(t, st,
		"2 Node 3 does not answer ()",
		"2 Nodes 1 and 2 cannot write to their disks (it is full)",
		"1 Near ()",
		"1 Near ()",
		"1 Full ()",
		"2 Full (and 1 more like it) ()",
	)
}

// An embedder's findings have no facts.
func TestFindingsWithoutFactsAreShownWhole(t *testing.T) {
	bare := func(kind *findings.Kind, node wire.NodeID, text string) protocol.Finding {
		return protocol.Finding{Level: kind.Level, Code: kind.Code, Text: text, Next: "act", Node: node}
	}
	behind := func(node wire.NodeID, keyspace string) protocol.Finding {
		f := bare(findings.BackupBehind, node, "the backup is behind in keyspace "+keyspace)
		f.Next = fmt.Sprintf("check the connection from node %d to the bucket", node)
		return f
	}
	st := &protocol.Status{Findings: []protocol.Finding{
		bare(findings.KeyspaceFull, 0, "puts are refused in keyspaces a, b, c, d, e"),
		behind(1, "a"),
		behind(2, "b"),
	}}
	checkCauses(t, st,
		"1 Puts are refused in keyspaces a, b, c, d, e ()",
		"2 The backup is behind in keyspace a (and 1 more like it) ()",
	)
}

// checkCauses compares the number of findings, the text and the detail of each cause.
func checkCauses(t *testing.T, st *protocol.Status, want ...string) {
	t.Helper()
	var got []string
	for _, c := range Of(st).Causes {
		got = append(got, fmt.Sprintf("%d %s (%s)", len(c.Findings), c.Text, c.Detail))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWaitingFounderHidesNothingInARunningCluster(t *testing.T) {
	st := &protocol.Status{Summary: protocol.Summary{GroupsLed: 1}, Findings: []protocol.Finding{
		emit.OnNode(3, findings.FoundersAwaited, phrase.Words("the first start waits for node 1"), act),
		emit.OnNode(2, findings.ReplicaOutOfService, phrase.Words("node 2 is out of service in group 7"), act),
	}}
	if got := Of(st).Causes; len(got) != 2 {
		t.Errorf("got %+v", got)
	}
}

func TestReplacedKeyspaceIsCountedAsInTheOverview(t *testing.T) {
	st := &protocol.Status{Keyspaces: make([]protocol.KeyspaceStatus, 2)}
	st.KeyspaceTotals.Count = 2
	for i, name := range []string{"prod", "prod" + catalog.ReplacedSuffix(2)} {
		id := wire.GroupID(i + 1)
		st.Keyspaces[i].Name, st.Keyspaces[i].Group = name, id
		st.Groups = append(st.Groups, protocol.GroupStatus{ID: id, State: protocol.GroupLeaderless})
	}
	const want = "Keyspace prod has no leader, and takes no writes"
	if o := Of(st); o.KeyspacesInUse != 1 || o.Causes[0].Text != want {
		t.Errorf("%d keyspaces in use, and %q; want 1, and %q", o.KeyspacesInUse, o.Causes[0].Text, want)
	}
}

func TestAbandonedSuccessorIsNotCounted(t *testing.T) {
	st := &protocol.Status{Keyspaces: []protocol.KeyspaceStatus{
		{Name: "prod", Group: 1, State: protocol.GroupOK, Measured: true},
		{Name: "prod-restoring-abc234", Group: 2, State: protocol.GroupSuspended, Measured: true},
		{Name: "not-restoring-yet", Group: 3, State: protocol.GroupSuspended, Measured: true},
		{Name: "db-restoring-backup", Group: 4, State: protocol.GroupLeaderless, Measured: true},
	}}
	st.KeyspaceTotals.Count = 4
	if o := Of(st); o.KeyspacesAvailable != 1 || o.KeyspacesInUse != 3 {
		t.Errorf("%d of %d keyspaces are available, want 1 of 3", o.KeyspacesAvailable, o.KeyspacesInUse)
	}
}

func TestKeyspaceThatFailsAtOneNodeIsNotAvailable(t *testing.T) {
	st := &protocol.Status{
		Keyspaces: []protocol.KeyspaceStatus{
			{Name: "behind-the-cut", Group: 1, State: protocol.GroupOK, Measured: true},
			{Name: "reached-by-all", Group: 2, State: protocol.GroupOK, Measured: true},
		},
		Groups:   []protocol.GroupStatus{{ID: 1, Leader: 1}, {ID: 2, Leader: 3}},
		Findings: []protocol.Finding{{Code: findings.LinkDown.Code, From: 1, To: 2}},
	}
	st.KeyspaceTotals.Count = 2
	if got := Of(st).KeyspacesAvailable; got != 1 {
		t.Errorf("%d keyspaces are available, want 1", got)
	}
}

func TestSealedKeyspaceIsNotAvailable(t *testing.T) {
	st := &protocol.Status{Findings: []protocol.Finding{
		emit.Finding(findings.KeyspaceSealed, phrase.Words("sealed"), phrase.Next("wait", "wait", "a", "b")),
	}}
	for i, name := range []string{"a", "b", "c"} {
		k := protocol.KeyspaceStatus{Name: name, Group: wire.GroupID(i + 1), State: protocol.GroupOK, Measured: true}
		st.Keyspaces = append(st.Keyspaces, k)
	}
	st.KeyspaceTotals.Count = 3
	if got := Of(st).KeyspacesAvailable; got != 1 {
		t.Errorf("%d keyspaces are available, want 1", got)
	}
}

func TestSharedStepNamesAllItsTargets(t *testing.T) {
	tenants := func(n int) (found []protocol.Finding) {
		for i := range n {
			step := phrase.Next("raise", "raise {keyspace}").For(fmt.Sprint("tenant-", i+1))
			found = append(found, emit.OnNode(1, findings.LinkQuota, phrase.Words("full"), step))
		}
		return found
	}
	for want, found := range map[string][]protocol.Finding{
		"raise tenant-1":                        tenants(1),
		"raise tenant-1; likewise for tenant-2": slices.Concat(tenants(2), tenants(2)),
		"raise tenant-1; likewise for tenant-2, tenant-3, tenant-4 and 996 more": tenants(1000),
	} {
		if got := Of(&protocol.Status{Findings: found}).Causes; len(got) != 1 || got[0].Next != want {
			t.Errorf("%d causes, the first with the step %q; want one, with %q", len(got), got[0].Next, want)
		}
	}
}

func TestWaitingFounderHidesNoLostQuorum(t *testing.T) {
	st := &protocol.Status{
		Groups: []protocol.GroupStatus{{Term: 2, State: protocol.GroupLeaderless}},
		Findings: []protocol.Finding{
			emit.OnNode(3, findings.FoundersAwaited, phrase.Words("the first start waits for node 1"), act),
			emit.Finding(findings.GroupLeaderless, phrase.Words("no leader in group 0"), act),
		},
	}
	if got := Of(st).Causes; len(got) != 2 {
		t.Errorf("got %+v", got)
	}
}
