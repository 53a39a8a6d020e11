package keyspace

import (
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/diagnose"
)

func TestKeyspaceShowExplainsItself(t *testing.T) {
	full := protocol.KeyspaceStatus{State: protocol.GroupOK, Alarm: "NOSPACE", Measured: true}
	retaining := keyspaceFacts(
		&shell.Shell{},
		full,
		shownSpace{Node: 1, Retention: ops.Retention{Value: "5"}},
		ops.WriteRate{},
		nil,
		false,
	)
	facts := retaining.String()
	unset := keyspaceFacts(
		&shell.Shell{},
		full,
		shownSpace{Node: 1, Retention: ops.Retention{Value: "off", Source: "flags"}},
		ops.WriteRate{},
		nil,
		false,
	)
	for want, got := range map[string]string{
		"full (alarm NOSPACE)": facts,
		"5 revisions (set":     facts,
		"off (not set)":        unset.String(),
		"7 (too many streams), 85 (quota or disk full)": refusalsByLimit(protocol.Refusals{Streams: 7, Space: 85}),
		"compacts every 5m":                             facts,
		"012345..cdef": clientSection(&shell.Shell{}, &diagnose.Report{
			Clients: []diagnose.Client{{Serial: "0123456789abcdef"}},
		}),
		"cluster recover": leaderAdvice(protocol.KeyspaceStatus{
			Name:  "a",
			State: protocol.GroupLeaderless,
		}),
		"keyspace resume a": obstacleAdvice(
			protocol.KeyspaceStatus{Name: "a", State: protocol.GroupSuspended},
			catalog.Standby{},
		),
		"keyspace resume a` at the source": obstacleAdvice(
			protocol.KeyspaceStatus{Name: "a", State: protocol.GroupSuspended, Link: &protocol.KeyspaceLink{
				State:  "following",
				Source: []string{"https://a1:2379/keyspace/a"},
			}},
			catalog.Standby{Of: []string{"https://a1:2379"}},
		),
		"Start the nodes that are down": leaderAdvice(protocol.KeyspaceStatus{
			Name:  "a-replaced-7",
			Group: 7,
			State: protocol.GroupLeaderless,
		}),
	} {
		if !strings.Contains(got, want) {
			t.Errorf("want %q in:\n%s", want, got)
		}
	}
}

func TestBackupWithLostObjectsIsNotCurrent(t *testing.T) {
	facts := keyspaceFacts(
		&shell.Shell{},
		protocol.KeyspaceStatus{Backup: &protocol.KeyspaceBackup{Error: "lost"}},
		shownSpace{},
		ops.WriteRate{},
		nil,
		false,
	)
	got := facts.String()
	if !strings.Contains(got, "incomplete, has revision 0, not yet confirmed complete") {
		t.Error(got)
	}
}

func TestBackupWithoutALeaderIsNotCurrent(t *testing.T) {
	for state, want := range map[string]string{protocol.GroupLeaderless: "unknown", protocol.GroupShort: "current"} {
		got := backupState(protocol.KeyspaceStatus{State: state, Backup: &protocol.KeyspaceBackup{}})
		if got != want {
			t.Errorf("the backup of a keyspace that is %s is %s, want %s", state, got, want)
		}
	}
}

func TestOnlyATerminalReadsUnderReplicated(t *testing.T) {
	for terminal, want := range map[bool]string{true: "under-replicated", false: "short"} {
		sh := &shell.Shell{Terminal: terminal}
		k := protocol.KeyspaceStatus{Name: "a", State: protocol.GroupShort}
		for _, got := range []*shell.Table{
			Table(sh, []protocol.KeyspaceStatus{k}),
			keyspaceFacts(sh, k, shownSpace{}, ops.WriteRate{}, nil, false),
		} {
			if !slices.Contains(strings.Fields(got.String()), want) {
				t.Errorf("terminal %t: want %q in\n%s", terminal, want, got)
			}
		}
	}
}

// The declaration of a standby would undo a change of its copy's quota.
func TestQuotaOfAStandbysCopyIsRaisedAtTheSource(t *testing.T) {
	link := &protocol.KeyspaceLink{State: "following", Source: []string{"https://a1:2379/keyspace/a"}}
	k := protocol.KeyspaceStatus{Name: "a", QuotaBytes: 100, Link: link}
	full := shownSpace{LiveBytes: 100}
	for want, declared := range map[string]catalog.Standby{
		"raise it with `flotilla keyspace quota`.":        {},
		"`flotilla keyspace quota a SIZE` at the source.": {Of: []string{"https://a1:2379"}},
	} {
		if got := full.advice(k, declared); !strings.HasSuffix(got, want) {
			t.Errorf("want %q in:\n%s", want, got)
		}
	}
}

func TestListsOfKeyspacesFitANarrowTerminal(t *testing.T) {
	sh := &shell.Shell{Terminal: true, Width: func() int { return 80 }}
	all := []protocol.KeyspaceStatus{{
		Name:     strings.Repeat("n", 50),
		Group:    1234567,
		State:    protocol.GroupOK,
		Measured: true,
		Alarm:    protocol.AlarmNoSpace,
	}}
	for _, c := range []struct {
		table *shell.Table
		keeps []string
	}{
		{withUsage(Table(sh, all), all), []string{all[0].Name, "1234567", "NOSPACE"}},
		{topTable(all, "leases"), []string{all[0].Name, "LEASES"}},
	} {
		text := sh.FormatTable(c.table)
		for line := range strings.SplitSeq(text, "\n") {
			if len(line) > 80 {
				t.Errorf("this line is too wide: %s", line)
			}
		}
		for _, want := range c.keeps {
			if !strings.Contains(text, want) {
				t.Errorf("%s is missing from:\n%s", want, text)
			}
		}
	}
}
