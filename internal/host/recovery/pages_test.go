package recovery

import (
	"strings"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func TestEachPageOfAPlanFitsAReply(t *testing.T) {
	const groups = 2*ops.MaxGroupsPerRequest + 1
	n := newLastNode(groups, func(_ wire.GroupID, r *ReplicaReport) { r.Report.Fault = strings.Repeat("x", 300) })
	var seen wire.GroupID
	for q, more := (ops.LostGroups{}), true; more; more = q.After != 0 {
		page, err := Groups{At: n}.Plan(t.Context(), q)
		testenv.Must(t, err)
		_, err = ops.PlanGroups.EncodeReply(page)
		testenv.Must(t, err)
		for _, g := range page.Groups {
			seen++
			if g.Group != seen || g.From != ops.FromNothing || g.Problem == "" {
				t.Fatalf("in place of group %d: %+v", seen, g)
			}
		}
		q.After = page.Next
	}
	if seen != groups {
		t.Errorf("the plan has %d of %d groups", seen, groups)
	}
}
