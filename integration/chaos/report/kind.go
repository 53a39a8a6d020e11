package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A Kind sums up what the faults of one kind cost. The gap of a fault is the longest that it caused
// in any group, or 0.
type Kind struct {
	Name   string
	Family Family

	Count  int // faults injected
	Loaded int // faults that met writes; the other fields count only these
	Gaps   int // faults that caused a gap
	Shared int // faults whose gap had another cause too

	Median, Worst time.Duration // for an even count, the median is the higher of the middle two
}

// Kinds returns a row for each kind of fault, by family and name.
func (r Run) Kinds() []Kind { return r.kinds(r.Gaps()) }

func (r Run) kinds(gaps []Gap) []Kind {
	// longest[i] is the longest gap that r.Faults[i] has caused, or the zero Gap.
	longest := make([]Gap, len(r.Faults))
	for _, g := range gaps {
		for _, i := range g.Causes {
			if g.Length() > longest[i].Length() {
				longest[i] = g
			}
		}
	}

	byName := map[string]Kind{}
	lengths := map[string][]time.Duration{}
	for i, f := range r.Faults {
		k, gap := byName[f.Kind], longest[i]
		k.Name, k.Family = f.Kind, f.Family
		k.Count++
		if gap.Length() > 0 || r.Samples.writing(span{f.Start, f.end()}) {
			k.Loaded++
			lengths[f.Kind] = append(lengths[f.Kind], gap.Length())
		}
		if gap.Length() > 0 {
			k.Gaps++
		}
		if len(gap.Causes) > 1 {
			k.Shared++
		}
		byName[f.Kind] = k
	}

	var kinds []Kind
	for name, k := range byName {
		if l := slices.Sorted(slices.Values(lengths[name])); len(l) > 0 {
			k.Median, k.Worst = l[len(l)/2], l[len(l)-1]
		}
		kinds = append(kinds, k)
	}

	slices.SortFunc(kinds, func(a, b Kind) int {
		return cmp.Or(a.Family.rank()-b.Family.rank(), cmp.Compare(a.Name, b.Name))
	})
	return kinds
}

var families = []Family{Process, Network, Disk, Clock, Members}

// rank is the place of a family in tables, and the number of its colour.
func (f Family) rank() int {
	if i := slices.Index(families, f); i >= 0 {
		return i
	}
	return len(families)
}

var kindHeadings = []string{"fault", "count", "under load", "with a gap", "shared cause", "median gap", "worst gap"}

// cells returns the row under kindHeadings.
func (k Kind) cells() []string {
	gap := func(d time.Duration) string {
		switch {
		case k.Loaded == 0:
			return "no load"
		case d == 0:
			return "< " + seconds(MinGap)
		}
		return seconds(d)
	}
	return []string{
		k.Name, fmt.Sprint(k.Count), fmt.Sprint(k.Loaded), fmt.Sprint(k.Gaps), fmt.Sprint(k.Shared),
		gap(k.Median), gap(k.Worst),
	}
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.2f s", d.Seconds()) }

// Markdown returns the kinds as a table.
func Markdown(kinds []Kind) string {
	table := "| " + strings.Join(kindHeadings, " | ") + " |\n|---|" + strings.Repeat("--:|", len(kindHeadings)-1) + "\n"
	for _, k := range kinds {
		k.Name = strings.ReplaceAll(k.Name, "|", `\|`)
		table += "| " + strings.Join(k.cells(), " | ") + " |\n"
	}
	return table
}
