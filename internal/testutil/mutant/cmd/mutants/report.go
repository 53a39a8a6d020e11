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

// report prints one line for each mutant, which is a fault that was planted on purpose. A check
// that fails with the fault has found ("killed") the mutant, and a mutant that no check finds
// survives. The table in package mutant says which checks must find each one. report returns an
// error if a mutant survives, or if one of those checks has missed it.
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

// by returns the name of the first check that found the mutant, or "SURVIVES".
func (r *row) by() string { return cmp.Or(r.Killed, "SURVIVES") }

// proofs returns the column "broad proofs" for r. A broad proof is a general check that looks for
// any misbehaviour, such as a simulation, unlike a test that was written for one fault. A proof
// that found the mutant is shown with its duration, and one that did not with a dash. A proof that
// was not run is left out.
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
