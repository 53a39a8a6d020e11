package recovery

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

type ids = []wire.NodeID

// running returns the reports of some nodes of a cluster with the voters 1 to 3 and the learners 4
// and 5.
func running(nodes ...wire.NodeID) (reports []Report) {
	for _, n := range nodes {
		reports = append(reports, Report{
			Node:      n,
			Members:   wire.Membership{Voters: ids{1, 2, 3}, Learners: ids{4, 5}},
			Expected:  ids{1, 2, 3, 4, 5},
			Connected: without(nodes, ids{n}),
		})
	}
	return reports
}

func TestRefusals(t *testing.T) {
	first := func(reports []Report, edit func(*Report)) []Report {
		edit(&reports[0])
		return reports
	}
	for want, c := range map[string]struct {
		gone    ids
		reports []Report
	}{
		"has its quorum":          {ids{1}, running(2, 3, 4, 5)},
		"no node 9":               {ids{1, 2, 9}, running(3, 4, 5)},
		"node 3, which answered":  {ids{1, 2, 3}, running(3, 4, 5)},
		"node 5, which answered":  {ids{1, 2, 5}, running(3, 4, 5)[:2]},
		"no answer from node 5":   {ids{1, 2}, running(3, 4)},
		"must reach all others":   {ids{1, 2}, running(3, 4, 5)[:2]},
		"no answer from node 6":   {ids{1, 2}, first(running(3, 4, 5), func(r *Report) { r.Expected = append(r.Expected, 6) })},
		"has shut out node 5":     {ids{1, 2}, first(running(3, 4, 5), func(r *Report) { r.ShutOut = ids{1, 2, 5} })},
		"cannot work at node 2":   {ids{1}, first(running(2, 3, 4, 5), func(r *Report) { r.Fault = "damaged" })},
		"3 does not reach node 5": {ids{1, 2}, first(running(3, 4, 5), func(r *Report) { r.Connected = ids{4} })},
	} {
		if step, err := Next(c.gone, c.reports); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %+v and %v, want a refusal with %q", step, err, want)
		}
	}
}

func TestFurthestLeadsOnceAllHaveShutOut(t *testing.T) {
	gone, reports := ids{1, 2}, running(3, 4, 5)
	reports[0].LastTerm, reports[0].Last, reports[0].ShutOut = 1, 9, gone
	reports[1].LastTerm, reports[1].Last, reports[1].ShutOut = 2, 7, gone
	step, err := Next(gone, reports)
	if err != nil || step.Leader != wire.NoNode || !slices.Equal(step.ShutOutAt, ids{5}) {
		t.Errorf("while node 5 hears the lost nodes: %+v, %v", step, err)
	}
	reports[2].ShutOut, reports[0].Applied, reports[1].Applied, reports[2].Applied = gone, 5, 4, 3
	if step, err := Next(gone, reports); err != nil || step.Leader != 4 || step.Done ||
		step.Order.Command.Applied != 5 {
		t.Errorf("afterwards: %+v, %v", step, err)
	}
}

func TestGoneFile(t *testing.T) {
	dir := t.TempDir()
	if err := StoreGone(dir, 7, ids{1, 2}); err != nil {
		t.Fatal(err)
	}

	for generation, want := range map[wire.Generation]ids{7: {1, 2}, 8: nil} {
		if got, err := LoadGone(dir, generation); err != nil || !slices.Equal(got, want) {
			t.Errorf("generation %d: %v, %v", generation, got, err)
		}
	}

	path := filepath.Join(dir, goneFile)
	b, _ := os.ReadFile(path)
	b[len(b)-1]++
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := LoadGone(dir, 7); err == nil {
		t.Errorf("a damaged file is read as %v", got)
	}
}

func TestGroup0WithAQuorumRemovesOnceAllHaveShutOut(t *testing.T) {
	gone, reports := ids{1}, running(2, 3, 4, 5)
	listsGone, _ := catalog.LevelOf(catalog.ShutOut{})
	for _, stage := range []struct {
		edit func(*Report)
		want Step
	}{
		{func(*Report) {}, Step{ShutOutAt: ids{2, 3, 4, 5}}},
		{func(r *Report) { r.ShutOut, r.Voters, r.Level = gone, ids{1, 2, 3}, listsGone-1 }, Step{Remove: true}},
		{func(r *Report) { r.Removed = gone }, Step{}},
		{func(r *Report) { r.Voters = ids{2, 3} }, Step{Done: true}},
		{func(r *Report) { r.Level = listsGone }, Step{Remove: true}},
		{func(r *Report) { r.Recovery.Gone, r.ShutOut = gone, nil }, Step{Done: true}},
	} {
		for i := range reports {
			stage.edit(&reports[i])
		}
		if step, err := NextOrRemove(gone, reports); err != nil || !reflect.DeepEqual(step, stage.want) {
			t.Fatalf("%+v, %v; want %+v", step, err, stage.want)
		}
	}
}
