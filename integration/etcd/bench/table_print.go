package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"flotilla/integration/etcd/bench/bars"
	"flotilla/integration/etcd/rig"
)

// markAbove is the ratio above which a cost is marked as worse: with 1.1, flotilla's figure is
// printed in bold if it is more than 10% above that of the other system.
const markAbove = 1.1

// loadsOfTables has the loads of each scenario whose figures tablesOf prints.
var loadsOfTables = map[string]func() []tableLoad{"table": tableLoads, disksName: diskLoads, widthName: widthLoads}

// printTables runs the scenario "print". It measures nothing, and prints the results that the
// scenarios "table", "disks", "width", "beside" and "regions" have stored in the file of -json.
//
// That file is a list of rows. A row has the figures of one system, such as flotilla or etcd, under
// one load and one setting. A setting says what differs from the defaults. The row's Samples hold
// the figures of each round by name, and Median their medians. Each setting gets its own Markdown
// table, with a line for each load.
func printTables(context.Context) error {
	rows, err := readRows(*jsonFile)
	if err != nil {
		return err
	}
	var text string
	for _, scenario := range slices.Sorted(maps.Keys(loadsOfTables)) {
		for _, setting := range settingsOf(rows, scenario) {
			text += tablesOf(rows, scenario, setting)
		}
	}
	for _, setting := range settingsOf(rows, besideName) {
		text += besideTable(rows, setting)
	}
	for _, setting := range settingsOf(rows, regionsName) {
		text += regionTables(rows, setting)
	}
	if text == "" {
		return fmt.Errorf("-json %q has no figures of the table", *jsonFile)
	}
	fmt.Print(text)
	return nil
}

// settingsOf returns the distinct settings of the rows of a scenario, sorted.
func settingsOf(rows []row, scenario string) (settings []string) {
	for _, r := range rows {
		if r.Scenario == scenario {
			settings = append(settings, r.Setting)
		}
	}
	slices.Sort(settings)
	return slices.Compact(settings)
}

func (comp *comparison) print() error {
	rows, err := readRows(*jsonFile)
	switch comp.scenario {
	case regionsName:
		fmt.Print(regionTables(rows, comp.setting))
	case besideName:
		fmt.Print(besideTable(rows, comp.setting))
	default:
		fmt.Print(tablesOf(rows, cmp.Or(comp.scenario, "table"), comp.setting))
	}
	return err
}

// tablesOf returns the table that compares flotilla with etcd. Further tables compare it with the
// floor and with the program of the flag -older, if those were measured.
func tablesOf(rows []row, scenario, setting string) string {
	return markdown(rows, scenario, setting, rig.Etcd.Name) +
		markdown(rows, scenario, setting, floorName) +
		markdown(rows, scenario, setting, olderName)
}

// markdown returns the table that compares flotilla with the other system: a line for each load
// that has figures of both, or nothing if no load has. Below the table it lists, for each column,
// the loads whose figure is marked as worse.
func markdown(rows []row, scenario, setting, other string) (text string) {
	sides := strings.TrimSuffix("flotilla / "+other+", "+setting, ", ")
	columns := []string{"name", "load: " + sides, "a second", "CPU time in µs", "ratio", "memory in MiB", "p99 in ms"}
	marked := make([][]string, len(columns))
	for _, l := range loadsOfTables[scenario]() {
		ours, theirs, ok := findPair(rows, subject{Scenario: scenario, Load: l.name, Setting: setting}, other)
		if !ok {
			continue
		}
		cells := l.cells(ours, theirs)
		text += tableLine(cells)
		for i, cell := range cells {
			// A cell is bold if flotilla's figure is marked as worse.
			if strings.Contains(cell, "**") {
				marked[i] = append(marked[i], l.name)
			}
		}
	}

	if text == "" {
		return ""
	}
	text = "\n" + tableLine(columns) + "|---|---|--:|--:|--:|--:|--:|\n" + text + "\n"
	for i, names := range marked {
		if len(names) > 0 {
			text += fmt.Sprintf("Above %v times %s, %s: %s\n", markAbove, other, columns[i], strings.Join(names, ", "))
		}
	}
	return text
}

func tableLine(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }

// findPair returns the row of flotilla and the row of the other system that match the subject of,
// which names a scenario, a load and a setting.
func findPair(rows []row, of subject, other string) (ours, theirs row, ok bool) {
	ours, hasOurs := findRow(rows, of, rig.Flotilla.Name)
	theirs, hasTheirs := findRow(rows, of, other)
	return ours, theirs, hasOurs && hasTheirs
}

func findRow(rows []row, of subject, system string) (row, bool) {
	of.System = system
	i := slices.IndexFunc(rows, func(r row) bool { return r.subject == of })
	if i < 0 {
		return row{}, false
	}
	return rows[i], true
}

// cells returns the cells of the table's line for the load l. The constants such as cpuName are the
// names of the figures in a row. anonymousName is that of the anonymous memory, which excludes the
// page cache.
func (l tableLoad) cells(ours, theirs row) []string {
	name := "`" + l.name + "`"
	ourMedian, theirMedian := ours.Median, theirs.Median
	if ourMedian[failedName]+theirMedian[failedName] > 0 {
		return []string{name, l.title, "FAILED", "", "", "", ""}
	}
	// The title of a long load also says for how long it has run.
	if l.long {
		l.title += ", for " + (time.Duration(ourMedian[secondsName]) * time.Second).String()
	}

	var rate, cpu, ratio, memory string
	if _, hasRate := ourMedian[rateName]; hasRate {
		rate = formatPair(ourMedian[rateName], theirMedian[rateName])
	}
	if _, timed := ourMedian[cpuName]; timed {
		cpu = formatCostPair(ourMedian[cpuName], theirMedian[cpuName])
		memory = formatCostPair(ourMedian[anonymousName], theirMedian[anonymousName])
		ratio = fmt.Sprintf("%.2f", ourMedian[cpuName]/theirMedian[cpuName])
	}

	p99 := formatCostPair(ourMedian[p99Name], theirMedian[p99Name])
	// For some loads the table also shows the slowest request of all rounds.
	if l.showSlowest {
		p99 += ", at worst " + formatCostPair(ours.most(slowestName), theirs.most(slowestName))
	}
	return []string{name, l.title, rate, cpu, ratio, memory, p99}
}

// most returns the highest value that the named figure had in any round.
func (r row) most(name string) (most float64) {
	for _, s := range r.Samples {
		most = max(most, s[name])
	}
	return most
}

func formatPair(ours, theirs float64) string { return rounded(ours) + " / " + rounded(theirs) }

// formatCostPair formats a figure where lower is better, such as a latency, as "ours / theirs". The
// pair is bold if ours exceeds markAbove times theirs.
func formatCostPair(ours, theirs float64) string {
	if ours > markAbove*theirs {
		return "**" + formatPair(ours, theirs) + "**"
	}
	return formatPair(ours, theirs)
}

// rounded formats n with three significant digits, and with commas between the thousands. For
// example, 12345 becomes "12,300".
func rounded(n float64) string {
	if n < 999.5 {
		return bars.Number(n)
	}
	unit := 1.0
	// Find the power of ten that leaves three digits after rounding.
	for n/unit >= 999.5 {
		unit *= 10
	}
	text := fmt.Sprintf("%.0f", float64(int(n/unit+0.5))*unit)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
