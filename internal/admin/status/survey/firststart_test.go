package survey

import (
	"slices"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// awaitingFounders returns a cluster in which only nodes 1 and 2 run. Node 1 waits for the others.
// Node 2 has seen them, and has its replicas in this term.
func awaitingFounders(term wire.Term) testCluster {
	w := healthy(1)
	for id := wire.NodeID(3); id <= 5; id++ {
		w.stop(id)
	}
	for at, r := range w {
		r.Nodes[4].State = "listed"
		for i := range r.Groups {
			g := &r.Groups[i]
			g.Leader, g.Term, g.Commit, g.Applied = wire.NoNode, 0, 0, 0
			if at == 2 {
				g.Term = term
			}
		}
	}
	w[1].Findings = []protocol.Finding{
		emit.OnNode(1, findings.FoundersAwaited, phrase.Words("it waits"), findings.StartFounders),
	}
	w[2].Findings = []protocol.Finding{
		emit.Finding(findings.UpgradePending, phrase.Words("level 0"), phrase.Next("finalize", "finalize")),
	}
	return w
}

func TestFirstStartAdvisesOnlyToStartTheFounders(t *testing.T) {
	found := awaitingFounders(0).mergeAt(2).Findings
	if len(found) < 2 {
		t.Errorf("the consequences are missing in %+v", found)
	}
	for _, f := range found {
		if f.Facts.Step != findings.StartFounders.Name {
			t.Errorf("%s advises %q", f.Code, f.Next)
		}
	}
}

func TestFounderThatLostItsDiskHidesNoRecovery(t *testing.T) {
	found := awaitingFounders(2).mergeAt(1).Findings
	if !slices.ContainsFunc(found, func(f protocol.Finding) bool { return f.Facts.Step == findings.StartOrRecover }) {
		t.Errorf("the findings are %+v", found)
	}
}
