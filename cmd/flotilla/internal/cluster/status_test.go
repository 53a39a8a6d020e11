package cluster

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/survey"
	"flotilla/raft/wire"
)

func TestGroupTableShowsNames(t *testing.T) {
	var out bytes.Buffer
	sh := &shell.Shell{Out: &out}
	must(t, sh.PrintTable(groupTable(sh, 1, []client.GroupStatus{{ID: 1}, {ID: 2, Name: "orders/17"}})))
	if !regexp.MustCompile(`(?i) name\n1 .* -\n2 .* orders/17\n`).Match(out.Bytes()) {
		t.Errorf("no column of names in\n%s", out.String())
	}
}

// If the answering node has no replica of a group, the table shows a dash for what is unknown. If
// it has one, the table shows the figures as they are, even zeros and no leader.
func TestGroupTableDistinguishesUnknownFromZero(t *testing.T) {
	var out bytes.Buffer
	sh := &shell.Shell{Out: &out}
	err := sh.PrintTable(groupTable(sh, 4, []client.GroupStatus{
		{ID: 1, Voters: []wire.NodeID{1, 2, 3}},
		{ID: 2, Voters: []wire.NodeID{1, 2, 3}, Leader: 2},
		{ID: 3, Voters: []wire.NodeID{1, 2, 4}},
		{ID: 5, Voters: []wire.NodeID{1, 2}, Learners: []wire.NodeID{4}, Term: 7},
	}))
	must(t, err)
	for _, row := range []string{
		`1 +- +- +- +- +1 2 3`, `2 +2 +- +- +- +1 2 3`, `3 +none +0 +0 +0 +1 2 4`, `5 +none +7 +0 +0 +1 2 +4`,
	} {
		if !regexp.MustCompile(`(?m)^` + row).Match(out.Bytes()) {
			t.Errorf("no row like %q in\n%s", row, out.String())
		}
	}
}

// TestStatusTables: scripts get every group, in the released lines and columns. A terminal gets
// more columns.
func TestStatusTables(t *testing.T) {
	own := client.TransferStatus{Group: 7, Index: 9, Peer: 2, Direction: "in"}
	st := client.Status{
		Cluster: "c", ClusterID: "id", Epoch: 4, Node: 1, Verdict: protocol.Healthy,
		Nodes:        []client.NodeStatus{{ID: 1, Address: "a:1", State: "up", Version: "v1"}},
		Transfers:    []client.TransferStatus{own},
		AllTransfers: []protocol.NodeTransfer{{Node: 1, TransferStatus: own}, {Node: 3, TransferStatus: own}},
	}
	for id := range wire.GroupID(101) {
		st.Groups = append(st.Groups, client.GroupStatus{
			ID:     id,
			Leader: 1,
			Voters: []wire.NodeID{1},
			State:  protocol.GroupOK,
		})
	}

	shows := func(terminal bool, parts ...string) {
		t.Helper()
		var out strings.Builder
		must(t, printStatus(&shell.Shell{Out: &out, Terminal: terminal}, &st))
		got := regexp.MustCompile(" +").ReplaceAllString(out.String(), " ")
		for _, part := range parts {
			if !strings.Contains(got, part) {
				t.Errorf("terminal %v: no %q", terminal, part)
			}
		}
	}
	shows(false,
		"cluster c (id), epoch 4, as node 1 sees it\n\nNODE ADDRESS STATE REPLICAS LEADS VERSION\n1 a:1 up 0 0 v1\n\n",
		"MOVING TO\n", "\n100 1 0 0 0 1 - -\n", "\n\nhealthy: ",
		"\nsnapshots that node 1 sends and receives\n\nGROUP SNAPSHOT WAY PROGRESS\n7 9 from node 2 ",
		"\nsnapshots between other nodes\n\nGROUP SNAPSHOT WAY PROGRESS\n7 9 node 2 to 3 ")
	shows(true, "CERTIFICATE UNTIL\n", "LAG STATE\n", "\n100 1 0 0 0 1 - - - ok\n", "\n\nhealthy: ")
	st.Verdict = ""
	shows(true, "\nno verdict: ", "\n100 1 ")
}

func TestKnownFindingsLinkToTheirEntries(t *testing.T) {
	st := client.Status{
		Verdict:  protocol.Degraded,
		Findings: []protocol.Finding{{Code: "of_a_newer_node"}, {Code: "disk", Node: 2}},
	}
	text := verdictText(&st)
	if !strings.HasSuffix(text, "help: flotilla explain disk") || strings.Count(text, "help:") != 1 {
		t.Errorf("the table has\n%s", text)
	}
	var out strings.Builder
	err := shell.PrintJSON(&out, st)
	if text := out.String(); err != nil ||
		!strings.Contains(text, `"node":"2","runbook":"docs/troubleshooting.md#disk"}`) ||
		strings.Count(text, "runbook") != 1 {
		t.Errorf("the JSON is %s, %v", text, err)
	}
}

func TestStatusListsKeyspaces(t *testing.T) {
	var st client.Status
	printed := func() string {
		var out strings.Builder
		must(t, printStatus(&shell.Shell{Out: &out}, &st))
		return strings.Join(strings.Fields(out.String()), " ")
	}
	if got := printed(); strings.Contains(strings.ToLower(got), "keyspace") {
		t.Errorf("without keyspaces: %s", got)
	}

	for i := range 30 {
		st.Keyspaces = append(st.Keyspaces, protocol.KeyspaceStatus{
			Name:  fmt.Sprint("team-", i),
			State: protocol.GroupOK,
		})
	}

	st.Keyspaces[29].Measured, st.Keyspaces[29].Alarm = true, protocol.AlarmNoSpace
	st.KeyspaceTotals = survey.Totals(st.Keyspaces)
	if got := printed(); strings.Count(got, " ok - - - - - 0 -") != 29 || !strings.Contains(got, "NOSPACE") {
		t.Errorf("into a pipe: %s", got)
	}
}
