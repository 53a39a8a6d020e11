package report

import (
	"cmp"
	_ "embed"
	"fmt"
	"html/template"
	"io"
	"slices"
	"strings"
	"time"
)

const (
	// The timeline of a run that is longer than closeUpAbove is too dense to show single faults.
	// The page then adds up to closeUps timelines of closeUpLength each, around the longest
	// outages.
	closeUpAbove  = 5 * time.Minute
	closeUpLength = 90 * time.Second
	closeUps      = 3

	longestShown = 8    // the number of outages in the short list of the longest
	maxOutages   = 1500 // the most that are listed; a busy machine has one every second
	namesShown   = 4    // the number of groups or causes that are named for one outage
)

//go:embed page.html
var pageSource string

// page is the data from which the template makes the HTML report of a chaos run.
//
// The report is mainly about gaps. A gap is a stretch in which a group was under load and
// acknowledged no write, and its causes are the faults that were active then. The page has
// timelines of the run, a list of the gaps joined into outages, and a table with a row for each
// kind of fault. Kinds belong to families, and each family has a color, which is stored as a
// number. A judge is one of the checks that decide whether the run has passed.
//
// Succeeded and Failed count the load's requests. MinGap is the length from which a pause counts as
// a gap. Headings and Kinds are the table of kinds, and Markdown is the same table as text.
type page struct {
	Run
	Length    string
	Succeeded int
	Failed    int
	Lost      int // the number of judges that have not passed
	Legend    []legendEntry
	Timelines []*timeline // the whole run, then the close-ups
	MinGap    string
	Headings  []string
	Kinds     []kindRow
	Markdown  string
	Outages   []outage // sorted by start
	Omitted   int      // the number of outages that are left out because of maxOutages
	Longest   []outage // the longest outages; nil if Outages is short enough
}

type legendEntry struct {
	Name  Family
	Color int
	Count int
}

type kindRow struct {
	Color int
	Cells []string
}

// An outage is a row of the list of gaps. One fault often stops many groups, so gaps that overlap
// and have the same causes are joined into one outage. during is the time that the gaps cover
// together, and groups has their groups. At, Lasted, Groups and Cause are the texts of the row.
type outage struct {
	Gap    // the longest of the gaps
	during span
	groups []string

	At, Lasted, Groups, Cause string
}

// WriteHTML writes the report of the run as an HTML page.
func (r Run) WriteHTML(w io.Writer) error {
	t, err := template.New("page").Parse(pageSource)
	if err == nil {
		err = t.Execute(w, r.page())
	}
	if err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

func (r Run) page() page {
	gaps := r.Gaps()
	kinds, whole := r.kinds(gaps), span{0, r.length()}
	total := r.Samples.sum(whole)
	p := page{
		Run:       r,
		Length:    whole.to.Round(time.Second).String(),
		Succeeded: total.succeeded,
		Failed:    total.failed,
		MinGap:    seconds(MinGap),
		Headings:  kindHeadings,
		Markdown:  Markdown(kinds),
		Outages:   r.outages(gaps),
	}
	for _, j := range r.Judges {
		if !j.Passed {
			p.Lost++
		}
	}

	p.addKinds(kinds)

	all := p.Outages
	longest := slices.Clone(all)
	slices.SortStableFunc(longest, func(a, b outage) int {
		return cmp.Compare(b.Length(), a.Length())
	})
	p.selectOutages(longest)

	p.Timelines = []*timeline{r.timeline(whole, p.Outages)}
	if whole.to > closeUpAbove {
		p.Timelines = append(p.Timelines, r.closeUpsOf(longest, all, whole)...)
	}
	return p
}

// addKinds fills the table of kinds, and the legend.
func (p *page) addKinds(kinds []Kind) {
	for _, k := range kinds {
		// The kinds are sorted by family, and the legend gets one entry for each family.
		color := k.Family.rank()
		p.Kinds = append(p.Kinds, kindRow{color, k.cells()})
		if n := len(p.Legend); n == 0 || p.Legend[n-1].Color != color {
			p.Legend = append(p.Legend, legendEntry{
				Name:  slices.Concat(families, []Family{"other"})[color],
				Color: color,
			})
		}
		p.Legend[len(p.Legend)-1].Count += k.Count
	}
}

// selectOutages fills the short list of the longest outages, and cuts the full list down to
// maxOutages. longest has all outages, the longest first.
func (p *page) selectOutages(longest []outage) {
	// A separate list of the longest is worthwhile only if it is much shorter than the full one.
	if len(longest) > 2*longestShown {
		p.Longest = longest[:longestShown]
	}
	if len(longest) > maxOutages {
		p.Omitted = len(longest) - maxOutages
		p.Outages = slices.SortedFunc(slices.Values(longest[:maxOutages]), func(a, b outage) int {
			return cmp.Compare(a.Start, b.Start)
		})
	}
}

// closeUpsOf draws a timeline around each of the first few outages in longest. all has the same
// outages sorted by start, and whole is the time of the whole run.
func (r Run) closeUpsOf(longest, all []outage, whole span) (drawn []*timeline) {
	for _, o := range longest {
		if len(drawn) == closeUps {
			break
		}
		// Skip an outage that an earlier close-up shows.
		if slices.ContainsFunc(drawn, func(t *timeline) bool { return t.window.overlaps(o.during) }) {
			continue
		}
		// The outage begins a third into the close-up, unless the start or the end of the run is
		// too near.
		from := min(max(o.Start-closeUpLength/3, 0), whole.to-closeUpLength).Truncate(binWidth)
		t := r.timeline(span{from, from + closeUpLength}, all)
		t.Caption = fmt.Sprintf("Close-up of the gap of %s at %s: %s", o.Lasted, o.At, o.Cause)
		drawn = append(drawn, t)
	}
	return drawn
}

// length returns the end of the time axis. It lies after everything that is shown, and is rounded
// up to a multiple of binWidth, the finest step of the charts.
func (r Run) length() time.Duration {
	length := max(r.Length, r.Samples.end(), time.Second)
	for _, f := range r.Faults {
		length = max(length, f.end())
	}
	return (length + binWidth - 1).Truncate(binWidth)
}

func (s span) overlaps(other span) bool { return s.from <= other.to && other.from <= s.to }

// outages joins the gaps into outages. The gaps must be sorted by start.
func (r Run) outages(gaps []Gap) (outages []outage) {
	latest := map[string]int{} // the index of the latest outage for each set of causes
	for _, g := range gaps {
		causes := fmt.Sprint(g.Causes)
		i, ok := latest[causes]
		if !ok || outages[i].during.to < g.Start {
			i = len(outages)
			latest[causes] = i
			outages = append(outages, outage{during: span{g.Start, g.End}})
		}
		o := &outages[i]
		o.during.to = max(o.during.to, g.End)
		o.groups = append(o.groups, g.Group)
		if g.Length() > o.Length() {
			o.Gap = g
		}
	}

	for i := range outages {
		o := &outages[i]
		o.At, o.Lasted = moment(o.Start), seconds(o.Length())
		// Open says that the load stopped during the gap, so the outage may have lasted longer.
		if o.Open {
			o.Lasted = "≥ " + o.Lasted
		}
		slices.Sort(o.groups)
		o.Groups = joinFew(slices.Compact(o.groups), ", ")
		var causes []string
		for _, c := range o.Causes {
			causes = append(causes, r.Faults[c].name())
		}
		o.Cause = cmp.Or(joinFew(causes, " + "), "no fault")
	}
	return outages
}

// joinFew joins the first few names, and counts the rest.
func joinFew(names []string, separator string) string {
	if len(names) <= namesShown {
		return strings.Join(names, separator)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:namesShown], separator), len(names)-namesShown)
}

func (f Fault) name() string {
	nodes := strings.ReplaceAll(strings.Trim(fmt.Sprint(f.Nodes), "[]"), " ", ", ")
	switch len(f.Nodes) {
	case 0:
		return f.Kind
	case 1:
		return f.Kind + " (node " + nodes + ")"
	}
	return f.Kind + " (nodes " + nodes + ")"
}

// formatClock writes a time of the run as 1:05 or 1:02:05.
func formatClock(d time.Duration) string {
	s := int(d / time.Second)
	if d >= time.Hour {
		return fmt.Sprintf("%d:%02d:%02d", s/3600, s/60%60, s%60)
	}
	return fmt.Sprintf("%d:%02d", s/60, s%60)
}

// moment is formatClock with tenths of a second.
func moment(d time.Duration) string {
	return fmt.Sprintf("%s.%d", formatClock(d), d%time.Second/(time.Second/10))
}
