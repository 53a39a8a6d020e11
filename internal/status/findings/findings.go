// Package findings declares every finding that a status can report, and links it to its entry in
// the troubleshooting guide.
//
// The status, the page and the alert rules take their links from here, and
// docs/reference/findings.md is generated from the table. To add a finding, declare it in table.go,
// report it with package emit, and give it a section "### code" in docs/troubleshooting.md. If it
// follows from another finding, say so in package causes. An alert belongs in the declaration of
// the finding that it watches, or else gets a section "### Name" of its own. The tests in
// integration/repocheck name whatever is missing.
//
// The text and the next step of a finding are for people. Programs read its code and its Facts.
package findings

import (
	"slices"
	"strings"
)

// Page is the troubleshooting guide. The path holds in the source tree, in the packages and at a
// node's HTTP port.
const Page = "docs/troubleshooting.md"

// NodeFailedCode is the code of NodeFailed, which package survey exports as a constant.
const NodeFailedCode = "node_failed"

// Kind describes all findings with one code.
type Kind struct {
	Code string
	// Level is "outage", "fault" or "warning". MayBeFault marks a warning that is a fault in
	// some cases.
	Level      string
	MayBeFault bool
	// Alerts names the rules of deploy/prometheus/alerts.yaml that share this finding's entry.
	Alerts []string
}

// Table has every kind in the order of table.go, the worst levels first.
var Table []*Kind

var (
	outage         = declarer("outage", false)
	fault          = declarer("fault", false)
	faultOrWarning = declarer("warning", true)
	warning        = declarer("warning", false)
)

// declarer returns the function that adds a kind of this level to Table.
func declarer(level string, mayBeFault bool) func(code string, alerts ...string) *Kind {
	return func(code string, alerts ...string) *Kind {
		k := &Kind{Code: code, Level: level, MayBeFault: mayBeFault, Alerts: alerts}
		Table = append(Table, k)
		return k
	}
}

// FaultIf returns k as a fault if the case is serious and k may be one. Otherwise it returns k.
func (k *Kind) FaultIf(serious bool) *Kind {
	if !serious || !k.MayBeFault {
		return k
	}
	raised := *k
	raised.Level = "fault"
	return &raised
}

// Rank returns the position of a code in Table, by which causes of one level are sorted. An unknown
// code comes last.
func Rank(code string) int {
	if i := slices.IndexFunc(Table, func(k *Kind) bool { return k.Code == code }); i >= 0 {
		return i
	}
	return len(Table)
}

// Runbook returns the link to the entry of a finding. It is empty for an unknown code, as a newer
// node or an embedder may report.
func Runbook(code string) string {
	if Rank(code) == len(Table) {
		return ""
	}
	return Page + "#" + code
}

// EntryOf returns the title of the entry for an alert. Case does not matter. A name that no finding
// lists is its own title.
func EntryOf(alert string) string {
	for _, k := range Table {
		if slices.ContainsFunc(k.Alerts, func(name string) bool { return strings.EqualFold(name, alert) }) {
			return k.Code
		}
	}
	return alert
}
