package failover

import (
	"strings"
	"testing"

	"flotilla/internal/admin/ops"
)

// The details are those that released nodes send.
func TestTheVotersWordStandsWhereTheyHaveHeardTheSource(t *testing.T) {
	for _, c := range []struct {
		verdict, detail string
		served, refused bool
	}{
		{"ok", "no member of the source has served any voter for 6s", false, true},
		{"warning", "no member of the source has served any voter for 6s; its members are not known", false, true},
		{"warning", "the source has had no quorum for 6s", false, false},
		{"warning", "the source has had no quorum for 6s", true, true},
		{"warning", "the source was restored or has lost data", true, false},
		{"warning", "the source at https://a:2379 is not the expected cluster", true, false},
	} {
		r := ops.Switchover{Checks: []ops.Check{{Name: "source", Verdict: c.verdict, Detail: c.detail}}}
		sightings{siteA: {Port: siteA, Served: c.served}}.amend(&r, []string{siteA}, lost)
		if refused := r.Failure() != nil; refused != c.refused {
			t.Errorf("%+v: got %+v", c, r.Checks)
		}
	}
}

func TestARefusalNamesBothCausesOfASilentSource(t *testing.T) {
	var r ops.Switchover
	sightings{siteA: {Port: siteA}}.amend(&r, []string{siteA}, lost)
	for _, want := range []string{"cut off", "keyspace_sealed", "--ignore-writers"} {
		if len(r.Checks) != 1 || !strings.Contains(r.Checks[0].Detail, want) {
			t.Errorf("the checks lack %q: %+v", want, r.Checks)
		}
	}
}
