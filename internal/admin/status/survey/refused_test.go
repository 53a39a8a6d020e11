package survey

import (
	"strings"
	"testing"

	"flotilla/internal/admin/status/findings"
)

func TestRefusedDirectoriesLeadToNoRecovery(t *testing.T) {
	w := healthy(1)
	w.tellToWait(2)
	w.stop(3)
	w.stop(5)
	w[4].Findings = append(w[4].Findings, Refused(3, 4))
	st := w.mergeAt(1)
	for _, f := range st.Findings {
		if strings.Contains(f.Next, "cluster recover") {
			t.Errorf("%s advises: %s", f.Code, f.Next)
		}
	}
	if f, _ := findingOf(st, findings.GroupLeaderless); f.Facts.Step != findings.StartOnLastServed.Name {
		t.Errorf("the findings are %+v", st.Findings)
	}
}

// An empty directory is refused too. A member that it has not asked does not know that it waits.
func TestRefusedNodeThatWaitsKeepsItsAdvice(t *testing.T) {
	w := healthy(1)
	w.tellToWait(2)
	w.tellToWait(3)
	w[1].Findings = append(w[1].Findings, Refused(3, 1))
	if f, _ := findingOf(w.mergeAt(1), findings.DiskAwaited); !strings.Contains(f.Next, "--lost-disk 2,3") {
		t.Errorf("the advice is: %s", f.Next)
	}
}
