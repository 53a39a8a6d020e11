//go:build integration

package link

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/format/linkwire"
)

func report(state linkwire.State, lag time.Duration, kinds ...Kind) Report {
	r := Report{Link: linkwire.Link{State: state}, Lag: lag}
	for _, kind := range kinds {
		r.Troubles = append(r.Troubles, Problem{Kind: kind, Detail: "why"})
	}
	return r
}

func TestProblemsAreReportedByName(t *testing.T) {
	codes := func(r Report) string {
		var list []string
		led := []advice.Keyspace{{Name: "prod", Link: measuredStatus(r)}}
		for _, f := range findingsOf(1, led, nil, catalog.Standby{}) {
			list = append(list, f.Code)
		}
		return strings.Join(list, " ")
	}
	for _, kind := range []Kind{
		Unreachable, Credentials, Suspended, Restored, Replaced, QuotaFull, Stalled,
		Disarmed, Written, Unfenced, StillFenced,
	} {
		if got := codes(report(linkwire.Following, time.Hour, kind)); got != string(kind) {
			t.Errorf("%s is reported as %q", kind, got)
		}
	}

	for _, c := range []struct {
		Report
		want string
	}{
		{report(linkwire.Following, behindAfter), ""},
		{report(linkwire.Following, behindAfter+time.Second), behind},
		{report(linkwire.Copying, time.Hour), ""},
		{report(linkwire.Diverged, time.Hour), diverged},
		{report(linkwire.Following, 0, "unlisted"), "link_stalled"},
	} {
		if got := codes(c.Report); got != c.want {
			t.Errorf("%+v is reported as %q, want %q", c.Report, got, c.want)
		}
	}
}

func TestStatusNamesNoKeyAndNoCredentials(t *testing.T) {
	r := report(linkwire.Diverged, 0, Restored)
	r.Link.Credentials = "/private"
	r.Link.Reason = `the key "a \"private" is missing`
	r.Troubles[0].Detail = `it lacks "private and cut o`
	text, err := json.Marshal(measuredStatus(r))
	if err != nil || strings.Contains(string(text), "private") || !strings.Contains(string(text), "is missing") {
		t.Errorf("%s, %v", text, err)
	}
}

func TestTheRevisionsOfOneKeyspaceAreNotGivenForOthers(t *testing.T) {
	written := measuredStatus(report(linkwire.Switched, 0, Written))
	both := []advice.Keyspace{{Name: "a", Link: written}, {Name: "b", Link: written}}
	list := findingsOf(1, both, nil, catalog.Standby{})
	if len(list) != 1 ||
		!strings.HasSuffix(list[0].Text, "`flotilla keyspace show NAME` names what is missing in keyspace b") {
		t.Errorf("findings: %v", list)
	}
}

func TestManyLinksMakeFewFindingsAndSeries(t *testing.T) {
	var led []protocol.KeyspaceStatus
	for i := range 1000 {
		r := report(linkwire.Following, time.Duration(i)*time.Second, Unreachable)
		led = append(led, protocol.KeyspaceStatus{Name: fmt.Sprint("team-", i), Link: measuredStatus(r)})
	}
	var subjects []advice.Keyspace
	for _, k := range led {
		subjects = append(subjects, advice.Keyspace{Name: k.Name, Link: k.Link})
	}
	if list := findingsOf(1, subjects, nil, catalog.Standby{}); len(list) != 1 || len(list[0].Text) > protocol.MaxTextBytes {
		t.Errorf("findings: %v", list)
	}

	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) { collect(ch, led) }))
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}

	series, named := map[string]float64{}, 0
	for _, f := range families {
		if f.GetName() == "flotilla_keyspace_link_problem" {
			named = len(f.Metric)
			continue
		}
		for _, m := range f.Metric {
			series[m.Label[0].GetValue()] = m.Gauge.GetValue()
		}
	}

	const states = 5
	if len(series) != labelledLinks+states+len(problemKinds) || series["team-999"] != 999 ||
		series["following"] != 1000 || series["source_unreachable"] != 1000 || named != labelledLinks {
		t.Errorf("%d keyspaces are named with their problem, and the other series are %v", named, series)
	}
}
