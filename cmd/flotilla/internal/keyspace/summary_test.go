package keyspace

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/failover"
)

func TestFailoverOfManyKeyspacesFitsAScreenAndNamesTheExceptions(t *testing.T) {
	site := &failover.Site{Source: []string{"https://a:2379"}}
	for i := range 200 {
		name := fmt.Sprint("team-", i)
		site.Tenants = append(site.Tenants, &failover.Tenant{
			Name:     name,
			Switched: true,
			Checks: []ops.Check{
				{Name: "state", Verdict: "ok"},
				{Name: "replicas", Verdict: "warning", Detail: fmt.Sprintf("%d of 3 voters", 1+i%2)},
			},
			Notes: []string{fmt.Sprintf("writes after revision %d are missing", 7+i), "watchers list again"},
		})
	}

	site.Tenants[5].Switchover = ops.Switchover{
		Checks: []ops.Check{{Name: "state", Verdict: "failed", Detail: "it has no data"}},
	}
	site.Tenants[6].Switchover, site.Tenants[6].Err = ops.Switchover{}, errors.New("no leader")
	site.Tenants[7].Notes[0] = "it was never caught up"

	var out strings.Builder
	options := failover.Options{Request: ops.SwitchRequest{SourceLost: true}}
	err := printFailover(&shell.Shell{Out: &out, Err: &out}, "table", site, options, site.Tenants, nil)
	const want = `KEYSPACES            CHECK     RESULT   DETAIL
team-6               -         error    no leader
team-5               state     failed   it has no data
team-0 and 197 more  replicas  warning  1 of 3 voters

switched 198 of 200 keyspaces from https://a:2379
flotilla: keyspace team-0: writes after revision 7 are missing (likewise 196 more; -o json has each)
flotilla: watchers list again
flotilla: keyspace team-7: it was never caught up
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &out, want)
	}
	if err == nil ||
		exit.Classify(err).Code != exit.Unknown ||
		err.Error() != "not switched: keyspaces team-5, team-6" {
		t.Errorf("got the error %v", err)
	}
}
