package cluster

import (
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
)

func TestInAPodALostQuorumLeadsToTheChartsStep(t *testing.T) {
	const byHand, step = "run `flotilla cluster recover --gone 2,3`", "`helm -n db upgrade main CHART --reset-then-reuse-values --set disaster=recover`"
	found := []protocol.Finding{
		{Code: findings.CatalogWithoutMajority.Code, Next: byHand},
		{Code: findings.GroupLeaderless.Code, Next: "follow the other findings"},
		{Code: findings.BackupLeftBehind.Code, Next: byHand},
	}
	adviseChart("", found)
	if found[0].Next != byHand {
		t.Errorf("outside a pod: %s", found[0].Next)
	}
	adviseChart("db/main", found)
	for i, want := range []string{step, step, byHand} {
		if !strings.Contains(found[i].Next, want) {
			t.Errorf("%s: %s", found[i].Code, found[i].Next)
		}
	}
}
