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
	"flotilla/internal/link/failover"
	"flotilla/server/survey"
)

const (
	// maxSummaryRows keeps a summary on one screen. The JSON form has everything.
	maxSummaryRows = 16
	// maxNamesInRow is the number of keyspaces that a row names.
	maxNamesInRow = 3
)

// particulars matches the parts of a text that differ between two results of one kind: quoted keys,
// and words with a digit, such as numbers, durations and addresses.
var particulars = regexp.MustCompile(`"[^"]*"|[\w.]*\d[\w.]*`)

// fold is one kind of result that several keyspaces share. "keyspace switch --all" runs the same
// checks on many keyspaces, and prints each kind of result only once. "12 revisions behind"
// and "7 revisions behind", for example, are of one kind. The Check is that of the first
// keyspace, and names has all of them.
type fold struct {
	ops.Check
	names []string
}

// foldResults groups the results of all tenants (keyspaces) that differ only in particulars. It
// keeps the order of the keyspaces.
func foldResults(tenants []*failover.Tenant, results func(*failover.Tenant) []ops.Check) (folds []*fold) {
	byKind := map[ops.Check]*fold{}
	for _, t := range tenants {
		for _, c := range results(t) {
			// The key of a fold is the check without the keyspace's name and the particulars.
			kind := c
			kind.Detail = particulars.ReplaceAllString(withoutName(c.Detail, t.Name), "")
			if byKind[kind] == nil {
				byKind[kind] = &fold{Check: c}
				folds = append(folds, byKind[kind])
			}
			byKind[kind].names = append(byKind[kind].names, t.Name)
		}
	}
	return folds
}

// withoutName replaces name by NAME where text has it after the word "keyspace", or as a command's
// last argument.
func withoutName(text, name string) string {
	return strings.NewReplacer(
		"keyspace "+name+" ",
		"keyspace NAME ",
		"keyspace "+name+":",
		"keyspace NAME:",
		" "+name+"`",
		" NAME`",
	).Replace(text)
}

func (f *fold) keyspaces() string {
	if len(f.names) <= maxNamesInRow {
		return strings.Join(f.names, ", ")
	}
	return fmt.Sprintf("%s and %d more", f.names[0], len(f.names)-1)
}

// checksTable has a row for each kind of error, failed check and warning, in that order, and for
// each reason to skip a keyspace.
func checksTable(tenants []*failover.Tenant) *shell.Table {
	verdicts := []string{"error", "failed", "skipped", "warning"}
	folds := foldResults(tenants, func(t *failover.Tenant) []ops.Check {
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
	slices.SortStableFunc(folds, func(a, b *fold) int {
		return cmp.Compare(slices.Index(verdicts, a.Verdict), slices.Index(verdicts, b.Verdict))
	})
	table := shell.NewTable("keyspaces", "check", "result", "detail")
	for _, f := range folds[:min(len(folds), maxSummaryRows)] {
		table.Row(f.keyspaces(), f.Name, f.Verdict, f.Detail)
	}

	if more := len(folds) - maxSummaryRows; more > 0 {
		table.Row("...", "-", "-", fmt.Sprintf("%d more; -o json has all", more))
	}
	return table
}

// foldedNotes returns each kind of note once. A note names its keyspaces unless all keyspaces have
// exactly that note.
func foldedNotes(tenants []*failover.Tenant) (notes []string) {
	// Wrap each note in a Check, so that foldResults can group the notes too.
	folds := foldResults(tenants, func(t *failover.Tenant) (list []ops.Check) {
		for _, note := range t.Notes {
			list = append(list, ops.Check{Detail: note})
		}
		return list
	})
	for _, f := range folds[:min(len(folds), maxSummaryRows)] {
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

func namesOf(tenants []*failover.Tenant) string {
	var names []string
	for _, t := range tenants {
		names = append(names, t.Name)
	}
	return survey.Names("keyspace", names)
}

func byName(tenants []*failover.Tenant) []*failover.Tenant {
	return slices.SortedFunc(slices.Values(tenants), func(a, b *failover.Tenant) int {
		return cmp.Compare(a.Name, b.Name)
	})
}

// errorText returns t's error without the operation, which is the same for all keyspaces. It is
// empty if t has no error.
func errorText(t *failover.Tenant) string {
	if e, ok := errors.AsType[*client.Error](t.Err); ok {
		return e.Message
	} else if t.Err != nil {
		return t.Err.Error()
	}
	return ""
}
