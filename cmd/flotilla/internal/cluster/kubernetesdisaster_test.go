package cluster

import (
	"strings"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
)

// A recovery of nodes that only cannot connect would give up their writes.
func TestInAPodABrokenPathLeadsToNoRecovery(t *testing.T) {
	const mend = "mend the network"
	found := []protocol.Finding{
		emit.Finding(findings.GroupLeaderless, phrase.Words("no leader"), phrase.Next(findings.MendPaths, mend)),
	}
	adviseChart("db/main", found)
	if found[0].Next != mend {
		t.Errorf("the advice is: %s", found[0].Next)
	}
}

func TestInAPodALostQuorumLeadsToTheChartsStep(t *testing.T) {
	const byHand, step = "run `flotilla cluster recover --gone 2,3`", "`helm -n db upgrade main CHART --reset-then-reuse-values --set disaster=recover`"
	lost := phrase.Words("no majority")
	found := []protocol.Finding{
		emit.Finding(findings.CatalogWithoutMajority, lost, phrase.Next(findings.StartOrRecover, byHand)),
		{Code: findings.GroupLeaderless.Code, Next: "follow the other findings"},
		emit.Finding(findings.BackupLeftBehind, lost, phrase.Next("repeat_recovery", byHand)),
		emit.Finding(findings.MajorityRemoved, lost, phrase.Next(findings.RecoverRemoved, "any other words")),
	}
	adviseChart("", found)
	if found[0].Next != byHand {
		t.Errorf("outside a pod: %s", found[0].Next)
	}
	adviseChart("db/main", found)
	for i, want := range []string{step, step, byHand, step} {
		if !strings.Contains(found[i].Next, want) {
			t.Errorf("%s: %s", found[i].Code, found[i].Next)
		}
	}
}

func TestInAPodTheChartsStepNamesTheReplacedNodes(t *testing.T) {
	step := findings.RecoverReplacedStep("1,2", "`flotilla cluster recover --lost-disk 1,2`")
	found := []protocol.Finding{emit.Finding(findings.GroupLeaderless, phrase.Words("no leader"), step)}
	adviseChart("db/main", found)
	next := found[0].Next
	if !strings.Contains(next, "that it is off") || !strings.Contains(next, `disaster='recover --lost-disk=1\,2'`) {
		t.Errorf("the advice is: %s", next)
	}
}
