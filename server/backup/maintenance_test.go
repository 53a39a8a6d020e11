package backup

import (
	"slices"
	"testing"

	"flotilla"
)

// A clone of the disks ships other commands for the same log indexes. If the sorting dropped one of
// the two, a restore could give the clone's writes without a word.
func TestSortingKeepsCoveredChangesOfAnotherTime(t *testing.T) {
	changes := func(from, to flotilla.Index, first, last int64) locatedSection {
		e := extent{Kind: kindChanges, Name: "a", From: from, To: to, First: first, Last: last}
		return locatedSection{section: section{Extent: e}}
	}
	before, covering, after := changes(0, 10, 100, 200), changes(10, 20, 300, 400), changes(20, 30, 700, 800)
	for name, c := range map[string]struct {
		covered locatedSection
		isKept  bool
	}{
		"shipped again":             {changes(10, 20, 300, 400), false},
		"a part is shipped again":   {changes(15, 20, 400, 400), false},
		"the same indexes, later":   {changes(10, 20, 500, 600), true},
		"some of the indexes, late": {changes(12, 15, 500, 600), true},
	} {
		want := [][]locatedSection{{before, covering, after}}
		if c.isKept {
			want = append(want, []locatedSection{c.covered})
		}
		got := runsOf([]locatedSection{after, c.covered, covering, before})
		if !slices.EqualFunc(got, want, slices.Equal) {
			t.Errorf("%s: the objects are %v, want %v", name, got, want)
		}
	}
}
