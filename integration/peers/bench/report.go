package bench

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"text/tabwriter"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/internal/util/latency"
)

// report holds the results of the benchmark, and is the content of its JSON file. It has one row
// for each pair of a Raft system and a load (shape), such as etcd under "write/clients=16". Each
// round of the benchmark adds one sample to the row.
type report struct {
	Machine string
	Rows    []*row
}

// row has the results of one system under one shape. Median has the median of each figure over all
// Samples.
type row struct {
	System  string
	Shape   shape
	Samples []sample
	Median  sample
	// Ratio is the rate of the report's first system under this shape, divided by this row's rate.
	// OfBaseline is this row's rate divided by the rate of the same system under a simpler shape
	// (shape.baseline), such as one group instead of many.
	Ratio      float64 `json:",omitempty"`
	OfBaseline float64 `json:",omitempty"`
}

func newReport() *report {
	return &report{
		Machine: fmt.Sprintf(
			"%d cores, %s/%s, %s",
			runtime.GOMAXPROCS(0),
			runtime.GOOS,
			runtime.GOARCH,
			runtime.Version(),
		),
	}
}

func (r *report) find(system string, s shape) *row {
	for _, row := range r.Rows {
		if row.System == system && row.Shape == s {
			return row
		}
	}
	return nil
}

func (r *report) add(system string, s shape, figures sample) {
	to := r.find(system, s)
	if to == nil {
		to = &row{System: system, Shape: s}
		r.Rows = append(r.Rows, to)
	}
	to.Samples = append(to.Samples, figures)
}

// of returns the rows whose shapes are of one of these kinds.
func (r *report) of(kinds ...string) []*row {
	return slices.DeleteFunc(slices.Clone(r.Rows), func(r *row) bool {
		return !slices.Contains(kinds, r.Shape.Kind)
	})
}

// loads returns the rows whose shapes keep the cluster busy, and so have a rate.
func (r *report) loads() []*row { return r.of(kindWrite, kindFollower, kindRead) }

// quantile returns the q-quantile of a figure over the rounds.
func (r *row) quantile(name string, q float64) float64 {
	var values []float64
	for _, s := range r.Samples {
		values = append(values, s[name])
	}
	return latency.Quantile(values, q)
}

// summarize sorts the rows so that those of one shape are adjacent, and computes their medians
// and ratios.
func (r *report) summarize() {
	shapes := distinct(r.Rows, func(r *row) shape { return r.Shape })
	slices.SortStableFunc(r.Rows, func(a, b *row) int {
		return slices.Index(shapes, a.Shape) - slices.Index(shapes, b.Shape)
	})
	for _, row := range r.Rows {
		row.Median = sample{}
		for name := range row.Samples[0] {
			row.Median[name] = row.quantile(name, 0.5)
		}
	}

	for _, row := range r.loads() {
		if first := r.find(r.Rows[0].System, row.Shape); first != nil && first != row {
			row.Ratio = first.Median[rateName] / row.Median[rateName]
		}
		if base := r.find(row.System, row.Shape.baseline()); base != nil && base != row {
			row.OfBaseline = row.Median[rateName] / base.Median[rateName]
		}
	}
}

// tables returns the report as Markdown tables: one for the speed, and others for the remaining
// figures.
func (r *report) tables() string {
	if len(r.Rows) == 0 {
		return ""
	}
	head := []string{
		"runs", rateName, "range", p50Name, p99Name, "most retries", r.Rows[0].System + " ÷ this", "÷ baseline",
	}
	speed := table("Speed on "+r.Machine, r.loads(), head, func(r *row) []string {
		return []string{
			fmt.Sprint(len(r.Samples)),
			number(r.Median[rateName]),
			number(r.quantile(rateName, 0)) + " to " + number(r.quantile(rateName, 1)),
			number(r.Median[p50Name]),
			number(r.Median[p99Name]),
			number(r.quantile("retries", 1)),
			numberIf(r.Ratio, r.Ratio > 0),
			numberIf(r.OfBaseline, r.OfBaseline > 0),
		}
	})
	return speed + r.cpuTable() +
		mediansTable("Cost of one operation, all nodes and the client together",
			r.loads(), rateName, p50Name, p99Name, "retries") +
		mediansTable("At rest, all nodes together", r.of(kindIdle)) +
		mediansTable("Writes to a group after a rest", r.of(kindWake))
}

// cpuTable compares the CPU time of the first system with that of each other one. It divides the
// samples of one round, which were taken side by side, so that a machine whose speed drifts
// distorts less. If the range of these ratios includes 1, a difference may be noise.
func (r *report) cpuTable() string {
	first := r.Rows[0].System
	rows := slices.DeleteFunc(r.of(kindWrite, kindFollower, kindRead, kindIdle), func(other *row) bool {
		// The rounds cannot be paired if a job has failed.
		ours := r.find(first, other.Shape)
		return ours == nil || ours == other || len(ours.Samples) != len(other.Samples)
	})
	head := []string{first, "this", first + " ÷ this", "range", "dearer in rounds"}
	title := "CPU time, in µs for an operation or in % of a core at rest"
	return table(title, rows, head, func(other *row) []string {
		name := cpuName
		if other.Shape.Kind == kindIdle {
			name = idleCPUName
		}
		ours := r.find(first, other.Shape)
		var ratios []float64
		dearer := 0
		for round, s := range ours.Samples {
			ratios = append(ratios, s[name]/other.Samples[round][name])
			if ratios[round] > 1 {
				dearer++
			}
		}
		return []string{
			number(ours.Median[name]),
			number(other.Median[name]),
			fmt.Sprintf("%.2f", latency.Quantile(ratios, 0.5)),
			fmt.Sprintf("%.2f to %.2f", slices.Min(ratios), slices.Max(ratios)),
			fmt.Sprintf("%d of %d", dearer, len(ratios)),
		}
	})
}

// mediansTable returns a table with a column for each figure that the rows have, except those named
// in leftOut. The cells are the medians.
func mediansTable(title string, rows []*row, leftOut ...string) string {
	all := sample{}
	for _, r := range rows {
		maps.Copy(all, r.Median)
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool {
		return slices.Contains(leftOut, name)
	})
	return table(title, rows, names, func(r *row) (cells []string) {
		for _, name := range names {
			n, known := r.Median[name]
			cells = append(cells, numberIf(n, known))
		}
		return cells
	})
}

func table(title string, rows []*row, head []string, cells func(*row) []string) string {
	if len(rows) == 0 {
		return ""
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 1, ' ', 0)
	line := func(shape, system string, rest []string) {
		fmt.Fprintf(w, "| %s\t| %s\t| %s\t|\n", shape, system, strings.Join(rest, "\t| "))
	}
	line("shape", "system", head)
	line("---", "---", slices.Repeat([]string{"--:"}, len(head)))
	for _, r := range rows {
		line(r.Shape.String(), r.System, cells(r))
	}
	_ = w.Flush() // a strings.Builder does not fail
	return title + ":\n\n" + text.String() + "\n"
}

func number(n float64) string { return bars.Number(n) }

func numberIf(n float64, known bool) string {
	if !known {
		return ""
	}
	return number(n)
}
