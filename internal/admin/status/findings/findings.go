// Package findings declares every finding that a status can report, and links it to its entry in
// the troubleshooting guide. A finding is one problem of a cluster, such as a node that has failed.
// Its code, such as "node_failed", identifies the kind of problem.
//
// The status command, the status page and the Prometheus alert rules take their links from here,
// and docs/reference/findings.md is generated from Table. To add a finding:
//
//  1. Declare it in table.go, and report it with package emit.
//  2. Give it a section "### code" in docs/troubleshooting.md.
//  3. If it is a consequence of another finding, record that in package causes.
//
// The alert FlotillaFinding fires for every kind that its rule does not leave out.
//
// An alert rule that watches a finding is named in that finding's declaration, and shares its
// section. Any other alert rule gets a section "### Name" of its own. The tests in
// integration/repocheck report whatever is missing.
//
// A reported finding has a text and a suggested next step, which are meant for people. Programs
// should read only its code and its structured details, the Facts.
package findings

import (
	"slices"
	"strings"
)

// Page is the path of the troubleshooting guide. The same relative path is valid in the source
// tree, in the release packages and at a node's HTTP port.
const Page = "docs/troubleshooting.md"

// NodeFailedCode is the code of the kind NodeFailed (table.go). It is declared separately because
// package survey exports it as a constant.
const NodeFailedCode = "node_failed"

// Kind describes all findings with one code.
type Kind struct {
	Code string
	// Level is "outage", "fault" or "warning", from the worst to the mildest. MayBeFault marks a
	// warning that FaultIf raises to a fault in serious cases.
	Level      string
	MayBeFault bool
	// Alerts names the rules of deploy/prometheus/alerts.yaml that share this finding's entry.
	Alerts []string
}

// Table lists every kind in the order of its declaration in table.go, the worst levels first.
var Table []*Kind

var (
	// table.go declares each kind by calling one of these functions.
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

// FaultIf returns a copy of k with the level "fault", if serious and k.MayBeFault are both true.
// Otherwise it returns k.
func (k *Kind) FaultIf(serious bool) *Kind {
	if !serious || !k.MayBeFault {
		return k
	}
	raised := *k
	raised.Level = "fault"
	return &raised
}

// Rank returns the position of a code in Table, or len(Table) for an unknown code. Package causes
// uses it to order findings of the same level.
func Rank(code string) int {
	if i := slices.IndexFunc(Table, func(k *Kind) bool { return k.Code == code }); i >= 0 {
		return i
	}
	return len(Table)
}

// IsDeclared reports whether Table has a kind with this code.
func IsDeclared(code string) bool { return Rank(code) < len(Table) }

// Runbook returns the link to a finding's entry in the troubleshooting guide. It returns "" for an
// unknown code, which may come from a newer node or from a program that embeds flotilla.
func Runbook(code string) string {
	if !IsDeclared(code) {
		return ""
	}
	return Page + "#" + code
}

// EntryOf returns the title of the guide's entry for an alert rule. That is the code of the kind
// that lists the alert, ignoring case. If no kind lists it, the title is the alert's name.
func EntryOf(alert string) string {
	for _, k := range Table {
		if slices.ContainsFunc(k.Alerts, func(name string) bool { return strings.EqualFold(name, alert) }) {
			return k.Code
		}
	}
	return alert
}
