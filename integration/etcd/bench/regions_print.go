package main

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/integration/etcd/rig"
)

// regionTables returns the table of "regions" beside etcd, and one beside the program of -older if
// that was measured.
func regionTables(rows []row, setting string) string {
	rows = slices.DeleteFunc(slices.Clone(rows), func(r row) bool {
		return r.Scenario != regionsName || r.Setting != setting
	})
	text := regionTable(rows, setting, rig.Etcd.Name)
	if slices.ContainsFunc(rows, func(r row) bool { return r.System == olderName }) {
		text += regionTable(rows, setting, olderName)
	}
	return text
}

func regionTable(rows []row, setting, other string) string {
	sides := strings.TrimSuffix("flotilla / "+other+", "+setting, ", ")
	text := "\n" + tableLine([]string{"name", "load", "path", sides, "ratio"})
	text += "|---|---|---|---|--:|\n"
	for _, l := range new(world).loads() {
		of := subject{Scenario: regionsName, Load: l.name, Setting: setting}
		ours, measured := findRow(rows, of, rig.Flotilla.Name)
		if !measured {
			continue
		}
		theirs, _ := findRow(rows, of, other)
		figures, ratio := l.compare(ours.Median, theirs.Median)
		// Latencies leave failed requests out, so no median may hide them.
		ourFailures, theirFailures := ours.most(failedRequestsName), theirs.most(failedRequestsName)
		if ourFailures+theirFailures > 0 {
			figures += "; failed requests, at worst: " + formatCostPair(ourFailures, theirFailures)
		}
		text += tableLine([]string{"`" + l.name + "`", l.title, l.path.String(), figures, ratio})
	}
	return text + fmt.Sprintf("\nThe ratio is that of the first figure. Bold is over %v times worse.\n", markAbove)
}

// compare formats the figures of l. theirs is nil if only flotilla was measured.
func (l regionLoad) compare(ours, theirs sample) (figures, ratio string) {
	if ours[failedName]+theirs[failedName] > 0 {
		return "FAILED", ""
	}
	var parts []string
	for _, name := range l.figures {
		parts = append(parts, name+": "+formatFigure(name, ours, theirs))
	}
	if first := l.figures[0]; theirs[first] > 0 {
		ratio = fmt.Sprintf("%.2f", ours[first]/theirs[first])
	}
	return strings.Join(parts, "; "), ratio
}

func formatFigure(name string, ours, theirs sample) string {
	moreIsBetter := name == rateName || name == bulkName || name == tcpName
	switch {
	case theirs == nil:
		return rounded(ours[name])
	case !moreIsBetter:
		return formatCostPair(ours[name], theirs[name])
	case theirs[name] > markAbove*ours[name]:
		return "**" + formatPair(ours[name], theirs[name]) + "**"
	}
	return formatPair(ours[name], theirs[name])
}
