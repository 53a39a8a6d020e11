package server

import (
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/raft/wire"
)

func TestNewReplicaThatStaysBehindIsAWarning(t *testing.T) {
	type nodes = []wire.NodeID
	var c newReplicas
	now := time.Unix(1e9, 0)
	for _, step := range []struct {
		why             string
		after           time.Duration
		behind, reached nodes
		want            string
	}{
		{"it has just been added", 0, nodes{2, 4, 5}, nodes{2, 4, 5}, ""},
		{"it still has time", catchUpLimit - time.Second, nodes{2, 4, 5}, nodes{2, 4, 5}, ""},
		{"it is overdue; the survey reports the voter and the read replica", time.Second, nodes{2, 4, 5}, nodes{2, 4, 5}, "warning node 4 is far behind in group 7"},
		{"its node is down", catchUpCheck, nodes{4}, nodes{2}, ""},
		{"its node is back", catchUpCheck, nodes{4}, nodes{4}, "warning node 4 is far behind in group 7"},
		{"it has caught up", catchUpCheck, nil, nodes{4}, ""},
		{"it falls behind again", catchUpCheck, nodes{4}, nodes{4}, ""},
	} {
		now = now.Add(step.after)
		local := []flotilla.GroupStatus{{ID: 7, Voters: nodes{1, 2, 3}, Behind: step.behind}}
		c.update(local, func(wire.GroupID) nodes { return nodes{1, 2, 4} }, now)
		var got strings.Builder
		for _, f := range c.findings(step.reached, now, noNames) {
			text, _, _ := strings.Cut(f.Text, ":")
			got.WriteString(f.Level + " " + text)
		}
		if got.String() != step.want {
			t.Errorf("%s: got %q, want %q", step.why, got.String(), step.want)
		}
	}
}
