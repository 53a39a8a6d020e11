package preflight

import (
	"context"
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/selection"
)

// selectingAsker gives its answers as nodes would, and counts the preflight checks for whole
// reports.
type selectingAsker struct {
	answers Answers
	// isOld makes the nodes ignore a selection.
	isOld   bool
	wholeOf int
}

func (s *selectingAsker) Preflight(ctx context.Context) (all Answers) {
	encoded := selection.Encoded(ctx)
	if encoded == nil || s.isOld {
		s.wholeOf++
		return s.answers
	}
	set, _ := selection.Decode(encoded)
	for _, a := range s.answers {
		a.Report = set.Narrow(a.Report)
		all = append(all, a)
	}
	return all
}

// calling gives group 7 a name in the report.
func (a Answer) calling(name string) Answer {
	a.Report.Verdict = protocol.Healthy
	a.Report.Keyspaces = []protocol.KeyspaceStatus{{Name: name, Group: 7}}
	return a
}

func TestAPreflightOfNamesTakesWholeReportsIfTheNodesDisagree(t *testing.T) {
	led := func() Answer { return member(1, 1, 2, 4).calling("a") }
	for name, c := range map[string]struct {
		asker   selectingAsker
		wholeOf int
		refuses bool
	}{
		"all is well": {selectingAsker{answers: Answers{led(), member(2, 1, 2, 4).calling("a")}}, 0, false},
		"old nodes":   {selectingAsker{answers: Answers{led(), member(3).calling("a")}, isOld: true}, 1, false},
		"a node has the group under another name": {
			selectingAsker{answers: Answers{led(), member(3, 3, 4, 5).calling("other")}}, 1, true,
		},
		"a node has no leader": {
			selectingAsker{answers: Answers{member(1).calling("a"), member(3, 3, 4, 5).calling("a")}}, 1, true,
		},
	} {
		err := Check(t.Context(), &c.asker, Replacement("a"), "a")
		if (err != nil) != c.refuses || c.asker.wholeOf != c.wholeOf {
			t.Errorf("%s: %d preflight checks for whole reports end with %v", name, c.asker.wholeOf, err)
		}
	}
}
