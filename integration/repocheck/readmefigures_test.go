package repocheck_test

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const (
	performancePage = "docs/reference/performance.md"
	libraryChart    = "docs/reference/performance.svg"
)

// measurement names a cell of the performance page, which holds a pair "flotilla / etcd".
type measurement struct {
	row    []string // the first cells of its row
	column string   // the heading of its column
	// divisor converts the page's unit to the README's.
	divisor float64
}

// sourcesOfComparison has the measurements behind each row of the README's comparison, in the order
// of the figures in a cell. The keys are whole labels, so a label cannot come to describe another
// load unnoticed.
var sourcesOfComparison = map[string][]measurement{
	"puts a second, 16 clients, simulated cloud disks of 3 ms": {
		{[]string{"16 clients"}, "a second at 3 ms", 1},
	},
	"puts a second, 1,000 clients, local disk": {
		{[]string{"put-1000", "put, 1,000 clients"}, "a second", 1},
	},
	"a put at a follower, nodes 30 ms apart": {
		{[]string{"one put at a follower"}, "result", 1},
	},
	"puts of 1 MB a second, where it loses": {
		{[]string{"put-1m"}, "a second", 1},
	},
	"memory under the load of 30 idle kube-apiservers": {
		{[]string{"an idle kube-apiserver", "30"}, "memory in MiB", 1},
	},
	"pause in writes when a leader crashes": {
		{[]string{"crash"}, "p99 in ms", 1000},
	},
	"puts that fail while a node hangs, default client": {
		{[]string{"all endpoints, no keep-alive"}, "failed puts in %", 1},
	},
}

// The README repeats figures of the performance page, and would keep them when that is measured
// again.
func TestReadmeComparesByMeasuredFigures(t *testing.T) {
	measured := tableRows(read(t, performancePage))
	compared := 0
	for _, row := range tableRows(read(t, "README.md")) {
		if row.headings[0] != "on three nodes" {
			continue
		}
		compared++

		label := row.cells[0]
		for side, system := range []string{"flotilla", "etcd"} {
			shown := figure.FindAllString(row.cell(system), -1)
			if len(shown) != len(sourcesOfComparison[label]) {
				t.Errorf("README.md: %q has %d figures for %s, and this test knows the source of %d",
					label, len(shown), system, len(sourcesOfComparison[label]))
				continue
			}
			for i, source := range sourcesOfComparison[label] {
				if want := source.pair(t, measured)[side]; !isRounded(shown[i], want) {
					t.Errorf("README.md: %q has %s for %s, but %s gives %.6g",
						label, shown[i], system, performancePage, want)
				}
			}
		}
	}
	if compared != len(sourcesOfComparison) {
		t.Errorf("the README's comparison has %d rows, and this test knows %d", compared, len(sourcesOfComparison))
	}
}

// The rates of the libraries stand only in the chart, so the README's ratios are computed from it.
func TestReadmeComparesLibrariesByMeasuredFigures(t *testing.T) {
	chart := ratesOfChart(t)
	// lead divides flotilla's rate by that of the fastest rival whose name has the prefix.
	lead := func(load, prefix string) float64 {
		fastest := 0.0
		for system, rate := range chart[load] {
			if system != "flotilla" && strings.HasPrefix(system, prefix) {
				fastest = max(fastest, rate)
			}
		}
		if fastest == 0 {
			t.Fatalf("%s has no rival %q under %q", libraryChart, prefix, load)
		}
		return chart[load]["flotilla"] / fastest
	}
	local := []float64{lead("Writes, 1 client", ""), lead("Writes, 1024 clients", "")}
	var cloud []float64
	for _, ms := range []int{1, 3} {
		for _, clients := range []string{"1 client", "256 clients"} {
			cloud = append(cloud, lead(fmt.Sprintf("Writes, ext4 on devices of %d ms, %s", ms, clients), ""))
		}
	}

	readme := plainText(read(t, "README.md"))
	for _, claim := range []string{
		fmt.Sprintf("With one group, flotilla writes %.1f to %.1f times as fast", slices.Min(cloud), slices.Max(cloud)),
		fmt.Sprintf("on a cloud's disks, and %.1f to %.1f times on a local one", slices.Min(local), slices.Max(local)),
		fmt.Sprintf("a lone client reads %.1f times as fast from hashicorp/raft",
			1/lead("Linearizable reads, 1 client", "raft-wal")),
	} {
		if !strings.Contains(readme, claim) {
			t.Errorf("by %s, README.md should say: %s", libraryChart, claim)
		}
	}
}

// pair returns the figures of flotilla and of etcd, in the README's unit.
func (m measurement) pair(t *testing.T, rows []tableRow) [2]float64 {
	for _, row := range rows {
		if len(row.cells) < len(m.row) || !slices.Equal(row.cells[:len(m.row)], m.row) {
			continue
		}
		if found := figure.FindAllString(row.cell(m.column), 2); len(found) == 2 {
			return [2]float64{valueOf(t, found[0]) / m.divisor, valueOf(t, found[1]) / m.divisor}
		}
	}
	t.Fatalf("%s has no pair of figures in row %q, column %q", performancePage, m.row, m.column)
	return [2]float64{}
}

var figure = regexp.MustCompile(`\d+(?:,\d{3})*(?:\.\d+)?`)

func valueOf(t *testing.T, text string) float64 {
	value, err := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64)
	check(t, err)
	return value
}

// isRounded reports whether shown is value, rounded to as many decimals as shown has.
func isRounded(shown string, value float64) bool {
	_, decimals, _ := strings.Cut(shown, ".")
	return strings.ReplaceAll(shown, ",", "") == strconv.FormatFloat(value, 'f', len(decimals), 64)
}

// tableRow is a row of a Markdown table, in plain text.
type tableRow struct{ headings, cells []string }

// cell returns the cell under the heading, or "" if there is none.
func (r tableRow) cell(heading string) string {
	if i := slices.Index(r.headings, heading); i >= 0 && i < len(r.cells) {
		return r.cells[i]
	}
	return ""
}

// tableRows returns the rows of all tables of a page. An empty first cell repeats the one above it.
func tableRows(page string) (rows []tableRow) {
	var headings []string
	above := ""
	for line := range strings.Lines(page) {
		inner, inTable := strings.CutPrefix(strings.TrimSpace(line), "|")
		cells := strings.Split(strings.TrimSuffix(inner, "|"), "|")
		for i := range cells {
			cells[i] = plainText(cells[i])
		}

		switch {
		case !inTable:
			headings, above = nil, ""
		case headings == nil:
			headings = cells
		case !strings.HasPrefix(cells[0], "--"):
			if cells[0] == "" {
				cells[0] = above
			}
			above = cells[0]
			rows = append(rows, tableRow{headings, cells})
		}
	}
	return rows
}

var markup = regexp.MustCompile("\\]\\([^)]*\\)|[\\[*`]")

// plainText drops links' targets, emphasis and line breaks.
func plainText(markdown string) string {
	return strings.Join(strings.Fields(markup.ReplaceAllString(markdown, "")), " ")
}

var chartText = regexp.MustCompile(`<text [^>]*font-weight="(bold|normal)">([^<]*)<`)

// ratesOfChart returns the chart's operations a second, by load and system. Each load has a bold
// title, and each of its bars has the system's name followed by the rate.
func ratesOfChart(t *testing.T) map[string]map[string]float64 {
	rates := map[string]map[string]float64{}
	load, system := "", ""
	for _, m := range chartText.FindAllStringSubmatch(read(t, libraryChart), -1) {
		switch weight, text := m[1], m[2]; {
		case weight == "bold":
			load, system = text, ""
			rates[load] = map[string]float64{}
		case system == "":
			system = text
		default:
			rates[load][system] = valueOf(t, figure.FindString(text))
			system = ""
		}
	}
	return rates
}
