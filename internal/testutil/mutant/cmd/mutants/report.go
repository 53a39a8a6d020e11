package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
)

// report prints one line for each mutant. It returns an error unless every mutant was found by the
// checks that its row in the table names.
func report(out io.Writer, rows []row, took time.Duration) error {
	var bad []string
	fmt.Fprintf(out, "%-26s %8s  %-58s %s\n", "mutant", "seconds", "found by", "broad proofs")
	for i := range rows {
		r := &rows[i]
		fmt.Fprintf(out, "%-26s %8.2f  %-58s %s\n", r.mutant.Name, r.Seconds, r.by(), proofs(r))
		switch {
		case r.Killed == "":
			bad = append(bad, fmt.Sprintf("%s survives", r.mutant.Name))
		case len(r.Missed) > 0:
			bad = append(bad, fmt.Sprintf("%s is not found by %s, as the table says",
				r.mutant.Name, strings.Join(r.Missed, " and ")))
		}
	}

	fmt.Fprintf(out, "%d mutants, %d found as the table says, %.0f s\n", len(rows), len(rows)-len(bad), took.Seconds())
	if len(bad) > 0 {
		return errors.New(strings.Join(bad, "; "))
	}
	return nil
}

// by names the check that found the mutant.
func (r *row) by() string { return cmp.Or(r.Killed, "SURVIVES") }

// proofs renders the outcomes of the broad proofs.
func proofs(r *row) string {
	var parts []string
	for _, p := range r.mutant.Proofs() {
		o, tried := r.Broad[searchCheck(p).name]
		switch {
		case !tried:
		case o.Killed:
			parts = append(parts, fmt.Sprintf("%s %.1f s", searchCheck(p).name, o.Seconds))
		default:
			parts = append(parts, searchCheck(p).name+" -")
		}
	}
	return strings.Join(parts, ", ")
}

func writeJSON(path string, rows []row) error {
	raw, err := json.MarshalIndent(rows, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(raw, '\n'), 0o644)
}
