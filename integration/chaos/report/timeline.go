package report

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// These sizes are in the units of the SVG picture, which is 1,200 units wide. The plot lies between
// plotLeft and plotRight, and the lanes' names are to its left. minBar is the least width of a bar.
const (
	plotLeft, plotRight = 130.0, 1180.0
	rowHeight           = 16.0
	minBar              = 2.0
	stripeHeight        = 5.0
	letterWidth         = 6.2 // a generous mean width of a letter, to decide whether a text fits
	maxLabel            = 19  // the most letters in a lane's name
	maxTicks            = 12
	maxLeaderLanes      = 8
)

// A timeline is an SVG picture of a stretch of a chaos run. Time runs from left to right, and
// window is the stretch that is shown.
//
// From the top down, it has the injected faults by node, the leaders by group, the gaps in service,
// and charts of the samples. A lane is one horizontal strip with a name at its left. Each drawing
// method adds its lanes at Height, and then raises Height, so Height is always where the next
// lane begins.
//
// A gap is a period in which a group gave no service, and an outage is a set of overlapping gaps
// with the same causes. A fault's family is its broad kind, such as network or disk, and gives it
// its colour.
//
// The picture of a long stretch is dense: its faults are thin stripes without labels. The small
// numbers in the code are margins and text offsets, in the units of the picture.
type timeline struct {
	Caption string
	Height  float64
	Back    []shape // the shapes that are drawn behind all others
	Shapes  []shape
	Texts   []text

	window span
}

// A shape is an SVG path. Its class in page.html gives it its look.
type shape struct{ Class, Path, Tooltip string }

type text struct {
	Class, Text string
	X, Y        float64
}

// timeline draws the part of the run that lies in window.
func (r Run) timeline(window span, outages []outage) *timeline {
	t := &timeline{window: window, Height: 16}
	t.drawFaults(r.Faults)
	t.drawLeaders(r.Leaders)
	t.drawOutages(outages)
	t.drawCharts(r.Samples)
	t.drawAxis()
	t.shadeOutages(outages)
	t.Height += 22
	return t
}

// shadeOutages shades the whole height of the picture during each long outage.
func (t *timeline) shadeOutages(outages []outage) {
	// Only outages of at least minShaded are shaded. A busy machine has so many shorter ones that
	// shading them would hide the rest.
	const minShaded = 500 * time.Millisecond
	// All shading is one path, so that it is no darker where outages overlap.
	shade := shape{Class: "shade"}
	for _, o := range outages {
		if !t.dense() && o.Length() >= minShaded && t.window.overlaps(o.during) {
			shade.Path += t.bar(o.during, 18, t.Height-18)
		}
	}
	t.Back = append(t.Back, shade)
}

// dense reports whether the window is so long that a fault of a few seconds is too narrow for
// a label.
func (t *timeline) dense() bool { return t.window.to-t.window.from > closeUpAbove }

// x returns the horizontal position of a time, clamped to the plot.
func (t *timeline) x(at time.Duration) float64 {
	share := float64(at-t.window.from) / float64(t.window.to-t.window.from)
	return roundToTenth(plotLeft + min(max(share, 0), 1)*(plotRight-plotLeft))
}

// roundToTenth rounds a coordinate to one decimal place.
func roundToTenth(v float64) float64 { return math.Round(v*10) / 10 }

// bar returns the SVG path of a rectangle that covers the time during. It is at least minBar wide,
// so that it can be seen and pointed at.
func (t *timeline) bar(during span, top, height float64) string {
	w := roundToTenth(max(t.x(during.to)-t.x(during.from), minBar))
	return fmt.Sprintf("M%g %gh%gv%gh%gz", t.x(during.from), roundToTenth(top), w, roundToTenth(height), -w)
}

// addText adds a text at a position. class is its CSS class in page.html.
func (t *timeline) addText(class, s string, x, y float64) {
	t.Texts = append(t.Texts, text{class, s, roundToTenth(x), roundToTenth(y)})
}

// fits reports whether the text s fits into the bar for the time during.
func (t *timeline) fits(s string, during span) bool {
	return width(s) <= t.x(during.to)-t.x(during.from)
}

// width estimates the width of a text, with a small margin.
func width(s string) float64 { return float64(len(s))*letterWidth + 5 }

// placeLabel decides where a fault's name goes: into its bar, or else after it, or else before it.
// textX is the x at which the text starts. left and right are the range of x that text and bar take
// together.
func (t *timeline) placeLabel(f Fault) (textX, left, right float64) {
	left, right = t.x(f.Start), max(t.x(f.end()), t.x(f.Start)+minBar)
	switch w := width(f.Kind); {
	case t.fits(f.Kind, span{f.Start, f.end()}):
		return left, left, right
	case right+w <= plotRight:
		return right, left, right + w
	default:
		return left - w, left - w, right
	}
}

func shorten(s string, letters int) string {
	if runes := []rune(s); len(runes) > letters {
		return string(runes[:letters-1]) + "…"
	}
	return s
}

// gridLine draws a horizontal grid line.
func (t *timeline) gridLine(y float64) {
	t.Back = append(t.Back, shape{Class: "grid", Path: fmt.Sprintf("M%g %gH%g", plotLeft, roundToTenth(y), plotRight)})
}

func (t *timeline) heading(s string) {
	t.addText("heading", s, 0, t.Height+20)
	t.Height += 26
}

// addLane adds a lane of the given name and height, and returns the y of its top.
func (t *timeline) addLane(name string, height float64) (top float64) {
	top = t.Height
	t.addText("name", shorten(name, maxLabel), plotLeft-8, top+height/2+3)
	t.Height += height + 3
	t.gridLine(t.Height - 2.5)
	return top
}

// drawAxis draws the time axis, with the smallest round step that gives at most maxTicks intervals.
func (t *timeline) drawAxis() {
	var step time.Duration
	for _, s := range []time.Duration{1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 86400} {
		step = s * time.Second
		if step*maxTicks >= t.window.to-t.window.from {
			break
		}
	}
	// Draw a grid line at each multiple of step, with its time above and below.
	for at := (t.window.from + step - 1).Truncate(step); at <= t.window.to; at += step {
		t.Back = append(t.Back, shape{Class: "grid", Path: fmt.Sprintf("M%g 18V%g", t.x(at), t.Height+4)})
		t.addText("tick", formatClock(at), t.x(at), 12)
		t.addText("tick", formatClock(at), t.x(at), t.Height+17)
	}
}

// drawFaults draws a lane of faults for each node, and one for the faults without a node.
func (t *timeline) drawFaults(faults []Fault) {
	const cluster = math.MaxInt // a made-up node id that sorts last, for faults without a node
	byNode := map[int][]Fault{}
	byStart := func(a, b Fault) int { return cmp.Compare(a.Start, b.Start) }
	for _, f := range slices.SortedStableFunc(slices.Values(faults), byStart) {
		if !t.window.overlaps(span{f.Start, f.end()}) {
			continue
		}
		if len(f.Nodes) == 0 {
			byNode[cluster] = append(byNode[cluster], f)
		}
		for _, node := range f.Nodes {
			byNode[node] = append(byNode[node], f)
		}
	}

	if len(byNode) > 0 {
		t.heading("Faults")
	}
	for i, node := range slices.Sorted(maps.Keys(byNode)) {
		name := "node " + strconv.Itoa(node)
		if node == cluster {
			name = "cluster"
		}
		top := t.Height
		t.faultLane(name, byNode[node])
		// Every other lane gets a background.
		if i%2 == 0 {
			t.Back = append(t.Back, shape{Class: "band", Path: t.bar(t.window, top-2, t.Height-top-1)})
		}
	}
}

// faultLane draws the faults of one node as bars, in as many rows as it takes to keep them apart.
func (t *timeline) faultLane(name string, faults []Fault) {
	rows, height := t.rows(faults), rowHeight
	if t.dense() {
		height = stripeHeight
	}

	top := t.addLane(name, max(float64(slices.Max(rows)+1)*height, rowHeight))
	for i, f := range faults {
		during := span{f.Start, f.end()}
		y := top + float64(rows[i])*height
		tooltip := fmt.Sprintf("%s\n%s for %s\n%s", f.name(), moment(f.Start), seconds(f.end()-f.Start), f.Detail)
		t.Shapes = append(t.Shapes, shape{
			Class:   fmt.Sprint("c", f.Family.rank()), // the family's colour
			Path:    t.bar(during, y, height-1),
			Tooltip: strings.TrimSpace(tooltip),
		})
		switch x, _, _ := t.placeLabel(f); {
		case t.dense():
			// There is no room for a label.
		case t.fits(f.Kind, during):
			t.addText("inside", f.Kind, x+3, y+11)
		default:
			t.addText("", f.Kind, x+3, y+11)
		}
	}
}

// rows returns the row of each fault of a lane: the first row that is free at the fault's position.
// In a dense picture, each family gets a row of its own instead, because the colours would
// otherwise mix.
func (t *timeline) rows(faults []Fault) (rows []int) {
	var taken []float64 // for each row, the x up to which it is taken
	for _, f := range faults {
		if t.dense() {
			rows = append(rows, f.Family.rank())
			continue
		}
		_, left, right := t.placeLabel(f)
		row := slices.IndexFunc(taken, func(x float64) bool { return x < left })
		if row < 0 {
			row, taken = len(taken), append(taken, 0)
		}
		taken[row] = right
		rows = append(rows, row)
	}
	return rows
}

// drawLeaders draws a lane for each group, with a bar for each of its leaders.
func (t *timeline) drawLeaders(leaders []Leader) {
	var groups []string
	byGroup := map[string][]Leader{}
	for _, l := range leaders {
		if byGroup[l.Group] == nil {
			groups = append(groups, l.Group)
		}
		byGroup[l.Group] = append(byGroup[l.Group], l)
	}
	if len(groups) > 0 {
		t.heading("Leaders")
	}

	for _, group := range groups[:min(len(groups), maxLeaderLanes)] {
		t.leaderLane(group, byGroup[group])
	}
}

// leaderLane draws the leaders of one group. It reorders changes.
func (t *timeline) leaderLane(group string, changes []Leader) {
	slices.SortStableFunc(changes, func(a, b Leader) int { return cmp.Compare(a.At, b.At) })
	changes = slices.CompactFunc(changes, func(a, b Leader) bool { return a.Node == b.Node })
	top, shown := t.addLane(group, rowHeight), 0
	for i, l := range changes {
		during := span{l.At, t.window.to}
		if i+1 < len(changes) {
			during.to = changes[i+1].At
		}
		// Draw nothing for a period without a leader (node 0), or outside the window.
		if l.Node == 0 || during.to <= t.window.from || during.from >= t.window.to {
			continue
		}
		tooltip := fmt.Sprintf("node %d from %s", l.Node, moment(l.At))
		// Successive leaders alternate between two colours.
		class := fmt.Sprint("leader", shown%2)
		t.Shapes = append(t.Shapes, shape{Class: class, Path: t.bar(during, top, rowHeight-1), Tooltip: tooltip})
		if number := strconv.Itoa(l.Node); t.fits(number, during) {
			t.addText("", number, t.x(during.from)+3, top+11)
		}
		shown++
	}
}

// drawOutages draws a bar for each outage. Its height shows the outage's length, since in a dense
// picture all bars are equally narrow.
func (t *timeline) drawOutages(outages []outage) {
	outages = slices.DeleteFunc(slices.Clone(outages), func(o outage) bool {
		return !t.window.overlaps(span{o.Start, o.End})
	})
	slices.SortStableFunc(outages, func(a, b outage) int {
		return cmp.Compare(b.Length(), a.Length())
	})
	longest := 0.0
	if len(outages) > 0 {
		longest = outages[0].Length().Seconds()
	}

	// Add a chart that is 56 units high. y turns a number of seconds into a vertical position
	// in it.
	y := t.linearChart("Gaps in service, seconds", 56, longest)
	// labelled has the x of each label so far. The longest outages come first, and a label is left
	// out if it would run into an earlier one.
	var labelled []float64
	for _, o := range outages {
		// y grows downwards, so min makes each bar at least 2 units high.
		during, top := span{o.Start, o.End}, min(y(o.Length().Seconds()), y(0)-2)
		tooltip := fmt.Sprintf("%s at %s: %s\n%s", o.Lasted, o.At, o.Groups, o.Cause)
		t.Shapes = append(t.Shapes, shape{Class: "gap", Path: t.bar(during, top, y(0)-top), Tooltip: tooltip})
		x := (t.x(o.Start) + t.x(o.End)) / 2
		crowded := slices.ContainsFunc(labelled, func(other float64) bool {
			return math.Abs(other-x) < 8*letterWidth
		})
		// A dense picture labels only as many outages as the report shows in close-up.
		if !crowded && (!t.dense() || len(labelled) < closeUps) {
			t.addText("value", o.Lasted, x, top-3)
			labelled = append(labelled, x)
		}
	}
}
