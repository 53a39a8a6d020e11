package recovery

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/raft/wire"
)

func TestWhichSurvivorsArePassedOver(t *testing.T) {
	// The source has applied entry 5. Entries 6 and 7 are of term 2, and entry 8 is of term 4.
	source := Report{Last: 8, LastTerm: 4, Terms: []TermRun{{2, 5}, {2, 7}, {4, 8}}}
	for name, tc := range map[string]struct {
		log  Report
		lost bool
		left bool
		want passedover.Fate
	}{
		"equal":                       {log: source, want: passedover.Continues},
		"behind":                      {log: Report{Last: 7, LastTerm: 2}, want: passedover.Continues},
		"behind what is committed":    {log: Report{Last: 4, LastTerm: 1}, want: passedover.Continues},
		"longer, in an earlier term":  {log: Report{Last: 9, LastTerm: 3}, want: passedover.Overwritten},
		"shorter, with other entries": {log: Report{Last: 7, LastTerm: 3}, want: passedover.Overwritten},
		"reported as damaged":         {log: Report{Last: 3, LastTerm: 1}, lost: true, want: passedover.Ends},
		"a former member, behind":     {log: Report{Last: 7, LastTerm: 2}, left: true, want: passedover.Continues},
		"a former member, ahead":      {log: Report{Last: 9, LastTerm: 4}, left: true, want: passedover.Ends},
	} {
		p := passing{source: 1, answers: map[wire.NodeID]ReplicaReport{
			1: {HasReplica: true, Report: source},
			2: {HasReplica: true, HasLeft: tc.left, Report: tc.log},
		}}
		if tc.lost {
			p.group = catalog.Group{Lost: []wire.NodeID{2}}
		}
		if got := p.fateAt(2); got != tc.want || p.isPassedOver(2) != (got != passedover.Continues) {
			t.Errorf("%s: fate %d, want %d", name, got, tc.want)
		}
		if p.isPassedOver(1) {
			t.Errorf("%s: the source is passed over", name)
		}
	}
}
