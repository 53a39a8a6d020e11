// Package findings lists every finding that a status can report, and links it to its entry in the troubleshooting guide.
//
// The status, the page and the alert rules take their links from here, and docs/reference/findings.md is generated from the table.
// To add a finding, give it a row in table.go and a section "### code" in docs/troubleshooting.md. An alert belongs in the row of the
// finding that it watches, or else gets a section "### Name" of its own. The tests in integration/repocheck name whatever is missing.
package findings

import (
	"slices"
	"strings"
)

// Page is the troubleshooting guide. The path holds in the source tree, in the packages and at a node's HTTP port.
const Page = "docs/troubleshooting.md"

// Kind describes all findings with one code.
type Kind struct {
	Code string
	// Level is "outage", "fault", "warning", or "fault or warning" if it depends on the case.
	Level   string
	Meaning string
	// Alerts names the rules of deploy/prometheus/alerts.yaml that share this finding's entry.
	Alerts []string
}

// Runbook returns the link to the entry of a finding. It is empty for an unknown code, as a newer node or an embedder may report.
func Runbook(code string) string {
	if !slices.ContainsFunc(Table, func(k Kind) bool { return k.Code == code }) {
		return ""
	}
	return Page + "#" + code
}

// EntryOf returns the title of the entry for an alert. Case does not matter. A name that is in no row is its own title.
func EntryOf(alert string) string {
	for _, k := range Table {
		if slices.ContainsFunc(k.Alerts, func(name string) bool { return strings.EqualFold(name, alert) }) {
			return k.Code
		}
	}
	return alert
}
