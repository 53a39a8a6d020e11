package keyspace

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/operator/failover"
)

// This file shortens the output of "keyspace switch --all" and "keyspace finish --all". They act on
// many keyspaces, and a failover.Tenant holds the results of each. Printing them all would be too
// long, so results of one kind are folded into one line. Two results are of one kind if their texts
// differ only in the keyspace's name and in variableParts, as "12 revisions behind" and "7
// revisions behind" do.

const (
	// maxSummaryRows is the most rows that a summary prints, so that it fits on one screen. The
	// JSON output is complete.
	maxSummaryRows = 16
	// maxNamesInRow is the most keyspaces that a row lists by name.
	maxNamesInRow = 3
)

// variableParts matches the parts of a text that may differ between two results of the same kind.
// These are quoted keys, and words with a digit, such as numbers, durations and addresses.
var variableParts = regexp.MustCompile(`"[^"]*"|[\w.]*\d[\w.]*`)

// resultGroup is one kind of result, with the keyspaces that have it. The embedded Check is the
// result of the first such keyspace, and names lists all of them.
type resultGroup struct {
	ops.Check
	names []string
}

// foldResults returns a group for each kind of result, in the order of first appearance. results
// returns the results of one tenant.
func foldResults(tenants []*failover.Tenant, results func(*failover.Tenant) []ops.Check) (groups []*resultGroup) {
	byKind := map[ops.Check]*resultGroup{}
	for _, t := range tenants {
		for _, c := range results(t) {
			// A group's key is the check without the keyspace's name and the variable parts.
			kind := c
			kind.Detail = variableParts.ReplaceAllString(withoutName(c.Detail, t.Name), "")
			if byKind[kind] == nil {
				byKind[kind] = &resultGroup{Check: c}
				groups = append(groups, byKind[kind])
			}
			byKind[kind].names = append(byKind[kind].names, t.Name)
		}
	}
	return groups
}

// withoutName replaces the keyspace's name in text by NAME. It does so after the word "keyspace",
// and at the end of a command in backquotes.
func withoutName(text, name string) string {
	anonymize := strings.NewReplacer(
		"keyspace "+name+" ",
		"keyspace NAME ",
		"keyspace "+name+":",
		"keyspace NAME:",
		" "+name+"`",
		" NAME`",
	)
	return anonymize.Replace(text)
}

// keyspaces lists the keyspaces of f, for a cell of the table.
func (f *resultGroup) keyspaces() string {
	if len(f.names) <= maxNamesInRow {
		return strings.Join(f.names, ", ")
	}
	return fmt.Sprintf("%s and %d more", f.names[0], len(f.names)-1)
}

// checksTable returns a table with a row for each kind of problem. Errors come first, then failed
// checks, then the reasons why keyspaces were skipped, and then warnings. Checks that have passed
// or were skipped are left out.
func checksTable(tenants []*failover.Tenant) *shell.Table {
	verdicts := []string{"error", "failed", "skipped", "warning"}
	groups := foldResults(tenants, func(t *failover.Tenant) []ops.Check {
		switch {
		case t.Skipped != "":
			return []ops.Check{{Name: "-", Verdict: "skipped", Detail: t.Skipped}}
		case t.Err != nil:
			return []ops.Check{{Name: "-", Verdict: "error", Detail: errorText(t)}}
		}
		return slices.DeleteFunc(slices.Clone(t.Checks), func(c ops.Check) bool {
			return c.Verdict == "ok" || c.Verdict == "skipped"
		})
	})
	slices.SortStableFunc(groups, func(a, b *resultGroup) int {
		return cmp.Compare(slices.Index(verdicts, a.Verdict), slices.Index(verdicts, b.Verdict))
	})
	table := shell.NewTable("keyspaces", "check", "result", "detail")
	for _, f := range groups[:min(len(groups), maxSummaryRows)] {
		table.Row(f.keyspaces(), f.Name, f.Verdict, f.Detail)
	}

	if more := len(groups) - maxSummaryRows; more > 0 {
		table.Row("...", "-", "-", fmt.Sprintf("%d more; -o json has all", more))
	}
	return table
}

// foldedNotes returns one line for each kind of note. If there are several keyspaces and all have
// exactly the same note, the line is just that note. Otherwise it names the first keyspace, and
// counts the others.
func foldedNotes(tenants []*failover.Tenant) (notes []string) {
	// Wrap each note in a Check, so that foldResults can group the notes too.
	groups := foldResults(tenants, func(t *failover.Tenant) (list []ops.Check) {
		for _, note := range t.Notes {
			list = append(list, ops.Check{Detail: note})
		}
		return list
	})
	for _, f := range groups[:min(len(groups), maxSummaryRows)] {
		lacksNote := func(t *failover.Tenant) bool { return !slices.Contains(t.Notes, f.Detail) }
		switch others := f.names[1:]; {
		case len(tenants) > 1 && !slices.ContainsFunc(tenants, lacksNote):
			notes = append(notes, f.Detail)
		case len(others) == 0:
			notes = append(notes, fmt.Sprintf("keyspace %s: %s", f.names[0], f.Detail))
		default:
			notes = append(notes, fmt.Sprintf("keyspace %s: %s (likewise %d more; -o json has each)",
				f.names[0], f.Detail, len(others)))
		}
	}
	return notes
}

// namesOf returns a phrase that names the keyspaces, for an error message.
func namesOf(tenants []*failover.Tenant) string {
	var names []string
	for _, t := range tenants {
		names = append(names, t.Name)
	}
	return survey.Names("keyspace", names)
}

func sortedByName(tenants []*failover.Tenant) []*failover.Tenant {
	return slices.SortedFunc(slices.Values(tenants), func(a, b *failover.Tenant) int {
		return cmp.Compare(a.Name, b.Name)
	})
}

// errorText returns the text of t's error. It leaves out the name of the failed operation, which is
// the same for all keyspaces. The text is empty if t has no error.
func errorText(t *failover.Tenant) string {
	if e, ok := errors.AsType[*client.Error](t.Err); ok {
		return e.Message
	} else if t.Err != nil {
		return t.Err.Error()
	}
	return ""
}
