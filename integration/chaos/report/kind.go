package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A Kind is one row of the table that sums up a chaos run: how much all faults of one kind, such as
// killing a node, have disturbed the clients.
//
// The measure is the gap, a period in which a group had writes waiting and acknowledged none. The
// gap of a fault is the longest that it has caused in any group, or 0. Family is the broader class
// of the faults, such as Network or Disk.
type Kind struct {
	Name   string
	Family Family

	Count  int // faults injected
	Loaded int // faults during which clients were writing; the fields below count only these
	Gaps   int // faults that caused a gap
	Shared int // faults whose gap had another cause too

	Median, Worst time.Duration // of the gaps; of two middle values, Median is the higher
}

// Kinds returns a row for each kind of fault in the run, sorted by family and name.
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

// rank returns the position of a family in tables, which also selects its colour. Unknown families
// come last.
func (f Family) rank() int {
	if i := slices.Index(families, f); i >= 0 {
		return i
	}
	return len(families)
}

var kindHeadings = []string{"fault", "count", "under load", "with a gap", "shared cause", "median gap", "worst gap"}

// cells returns the texts of k's row, in the order of kindHeadings. Gaps shorter than MinGap are
// not recorded, so a gap of 0 is shown as less than that.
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
