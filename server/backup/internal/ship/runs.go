package ship

import (
	"slices"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// runsOf divides the sections of one group into runs, each of which becomes one object. A base is a
// run of its own, and consecutive changes share a run unless their times go backwards.
//
// Changes that an earlier section covers are dropped, unless their times differ from its times.
// They may then come from a second writer. So both sections count as contested and get an object
// each, in which a reader sees their times as it did in the packs.
func runsOf(sections []records.LocatedSection) (runs [][]records.LocatedSection) {
	slices.SortFunc(sections, func(a, b records.LocatedSection) int {
		return contents.CompareExtents(a.Extent, b.Extent)
	})
	var suspects [][]records.LocatedSection
	contested := map[records.Extent]bool{}
	for _, s := range sections {
		var last records.Extent
		if n := len(runs); n > 0 {
			last = runs[n-1][len(runs[n-1])-1].Extent
		}
		switch e := s.Extent; {
		case e.Kind != records.KindChanges || last.Kind != records.KindChanges ||
			e.Name != last.Name || e.From > last.To:
			// Begin a new run, unless both sections are changes under the same name and there is no
			// gap between them.
			runs = append(runs, []records.LocatedSection{s})
		case e.To > last.To:
			// s continues the run.
			runs[len(runs)-1] = append(runs[len(runs)-1], s)
		case e == last || contested[e]:
			// s would be stored under the key of another section.
		case contents.TimesAreApart(e, last):
			suspects = append(suspects, []records.LocatedSection{s})
			contested[e], contested[last] = true, true
		}
	}

	var split [][]records.LocatedSection
	for _, run := range runs {
		split = append(split, splitRun(run, contested)...)
	}
	return append(split, suspects...)
}

// splitRun divides a run so that each contested section stands alone, and each at which the times
// go backwards. A restore knows only the first and last time of an object that it does not read, so
// a fall within an object would hide a wrong clock from it.
//
// To begin a new object with that section would not be enough. The fall may lie within the section.
// And if another sorting stored the same changes undivided, contents.TimeOrder skips an object that
// ends where that one does.
func splitRun(run []records.LocatedSection, contested map[records.Extent]bool) (runs [][]records.LocatedSection) {
	var times contents.TimeOrder
	previousIsAlone := false
	for i, s := range run {
		isAlone := times.FallsWith(s.Extent) || contested[s.Extent]
		if i == 0 || isAlone || previousIsAlone {
			runs = append(runs, nil)
		}
		runs[len(runs)-1] = append(runs[len(runs)-1], s)
		previousIsAlone = isAlone
	}
	return runs
}
