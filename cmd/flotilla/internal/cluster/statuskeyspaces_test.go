package cluster

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/server/survey"
)

func TestStatusListsKeyspaces(t *testing.T) {
	var st client.Status
	printed := func(terminal bool) string {
		var out strings.Builder
		must(t, printStatus(&shell.Shell{Out: &out, Terminal: terminal}, &st))
		return strings.Join(strings.Fields(out.String()), " ")
	}
	if got := printed(false); strings.Contains(strings.ToLower(got), "keyspace") {
		t.Errorf("without keyspaces: %s", got)
	}
	for i := range 30 {
		st.Keyspaces = append(st.Keyspaces, protocol.KeyspaceStatus{Name: fmt.Sprint("team-", i), State: protocol.GroupOK})
	}
	st.Keyspaces[29].Measured, st.Keyspaces[29].Alarm = true, protocol.AlarmNoSpace
	st.KeyspaceTotals = survey.Totals(st.Keyspaces)
	if got := printed(true); !strings.Contains(got, "ALARM team-29") || !strings.Contains(got, "and 10 more") {
		t.Errorf("on a terminal: %s", got)
	}
	if got := printed(false); strings.Count(got, " ok - - - - - 0 -") != 29 || !strings.Contains(got, "NOSPACE") {
		t.Errorf("into a pipe: %s", got)
	}
}
