package cluster

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/operator/disaster"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

func TestARefusedRecoveryNamesTheWayForward(t *testing.T) {
	for flag, refusal := range map[string]error{
		"--identity":       fmt.Errorf("%w: %w", disaster.ErrBackupUnreadable, backup.ErrKey),
		"--without-backup": disaster.ErrBackupUnreadable,
		"--accept-loss":    &disaster.StalledError{Nodes: []wire.NodeID{3}, Groups: []string{"keyspace shop"}},
	} {
		err := &disaster.RefusedPlanError{Err: refusal}
		if e := exit.Classify(classifyRecoveryError(err)); e.Code != exit.Refused || !strings.Contains(e.Hint, flag) {
			t.Errorf("%v exits with %d and the hint %q, want %s", err, e.Code, e.Hint, flag)
		}
		if !hasReport(&disaster.Request{DryRun: true}, err) || hasReport(&disaster.Request{}, err) {
			t.Errorf("after %v, only a dry run is to show the plan", err)
		}
	}
}
