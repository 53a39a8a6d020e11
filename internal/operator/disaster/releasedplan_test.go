package disaster

import (
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

func TestPlanOfAnOldNodeForAnOwnMachineIsRefused(t *testing.T) {
	for problem, isRefused := range map[string]bool{
		"no replica is left": false,
		"its state machine is the program's own, which cannot be recovered in place: stop the nodes": true,
	} {
		r := run{Groups: []ops.GroupRecovery{{Group: 1}, {Group: 2, Problem: problem}}}
		if err := r.checkOwnMachines(); (wire.CodeOf(err) == wire.CodeUnsafe) != isRefused {
			t.Errorf("with the problem %q: %v", problem, err)
		}
	}
}
