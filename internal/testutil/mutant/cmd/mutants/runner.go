package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"flotilla/internal/testutil/mutant"
)

// runner finds out which checks notice which mutants (planted faults). It builds the checks once,
// from a source in which all mutants are patched in, and then runs them with one mutant active at a
// time. A check that fails has found, or killed, the mutant.
//
// There are three kinds of checks:
//
//   - The mutant's named test (Mutant.Killer), which the table of mutants expects to find it.
//   - All tests of the mutant's package.
//   - The general searches, which try many random runs and know nothing of single faults. The code
//     also calls them broad proofs (mutant.Proof).
//
// A depth says which of them a run uses.
type runner struct {
	root string // the module's root directory
	// scratch is a temporary directory for the patched source and the binaries.
	scratch string
	jobs    chan struct{} // a semaphore that limits concurrent builds and checks
}

// depth says which checks are run against a mutant.
type depth int

const (
	// namedTest is only the mutant's named test.
	namedTest depth = iota
	// claimedChecks adds the searches that find the mutant according to the table (Mutant.Also).
	claimedChecks
	// allChecks adds the other searches that cover its code, and the tests of its package.
	allChecks
)

// searches returns the general searches to run against m.
func (d depth) searches(m mutant.Mutant) []mutant.Proof {
	return slices.DeleteFunc(m.Proofs(), func(p mutant.Proof) bool {
		return d == namedTest || d == claimedChecks && m.Also&p == 0
	})
}

func newRunner(jobs int) (*runner, error) {
	out, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return nil, fmt.Errorf("find the module: %w", err)
	}
	scratch, err := os.MkdirTemp("", "flotilla-mutants-")
	if err != nil {
		return nil, err
	}
	return &runner{
		root:    filepath.Dir(strings.TrimSpace(string(out))),
		scratch: scratch,
		jobs:    make(chan struct{}, max(1, jobs)),
	}, nil
}

func (rn *runner) close() { _ = os.RemoveAll(rn.scratch) }

// row is one line of the report.
type row struct {
	mutant mutant.Mutant
	Name   mutant.Name `json:"mutant"`
	// Breaks describes the fault.
	Breaks  string `json:"breaks"`
	Package string `json:"package"`
	// Killed is the name of the first check that found the mutant, or "". How is the first thing
	// that failed in that check, and Seconds is how long it ran.
	Killed  string  `json:"found_by"`
	How     string  `json:"how"`
	Seconds float64 `json:"seconds"`
	// Broad has the outcome of each general search (mutant.Proof), by name.
	Broad map[string]outcome `json:"broad,omitempty"`
	// Missed lists the checks that the table of mutants expects to find this one, and that did not.
	Missed []string `json:"missed,omitempty"`
}

// try verifies that every check passes without a mutant, and then runs the checks against each
// chosen mutant. It returns one row of the report for each.
func (rn *runner) try(chosen []mutant.Mutant, d depth) ([]row, error) {
	named := make([]check, len(chosen))
	var all []check
	for i, m := range chosen {
		c, err := namedTestCheck(m.Killer)
		if err != nil {
			return nil, fmt.Errorf("mutant %s: %w", m.Name, err)
		}
		named[i] = c
		all = append(all, c)
		all = append(all, d.extraChecks(m)...)
	}

	if err := rn.build(mutant.All(), all); err != nil {
		return nil, err
	}
	if err := rn.baseline(all); err != nil {
		return nil, err
	}

	rows := make([]row, len(chosen))
	err := rn.each(len(chosen), func(i int) (err error) {
		rows[i], err = rn.tryMutant(chosen[i], named[i], d)
		if err == nil && d == allChecks {
			fmt.Fprintf(os.Stderr, "%s: %s, %s\n", chosen[i].Name, rows[i].by(), proofs(&rows[i]))
		}
		return err
	})
	return rows, err
}

// extraChecks returns a mutant's checks besides its named test: its whole package, and the general
// searches.
func (d depth) extraChecks(m mutant.Mutant) (list []check) {
	if d == allChecks {
		list = append(list, wholePackage(m.Package()))
	}
	for _, p := range d.searches(m) {
		list = append(list, searchCheck(p))
	}
	return list
}

// build builds the binaries of the checks, each only once. It passes an overlay to the go command,
// which replaces source files by their patched copies. A check's source is a package, and the
// suffix ".test" selects the package's tests.
func (rn *runner) build(faults []mutant.Mutant, checks []check) error {
	overlay, err := rn.writeOverlay(faults)
	if err != nil {
		return err
	}

	once := distinct(checks, func(c check) string { return c.source })
	return rn.each(len(once), func(i int) error {
		source := once[i].source
		pkg, tests := strings.CutSuffix(source, ".test")
		args := []string{"build", "-ldflags=-s", "-overlay", overlay, "-o", rn.binary(source), "."}
		if tests {
			args = []string{
				"test", "-c", "-tags=integration", "-vet=off", "-ldflags=-s", "-overlay", overlay, "-o",
				rn.binary(source), ".",
			}
		}
		cmd := exec.Command("go", args...)
		cmd.Dir = rn.directory(pkg)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("build %s: %w\n%s", source, err, out)
		}
		return nil
	})
}

// distinct returns one check for each key.
func distinct(checks []check, key func(check) string) []check {
	sorted := slices.SortedFunc(slices.Values(checks), func(a, b check) int {
		return cmp.Compare(key(a), key(b))
	})
	return slices.CompactFunc(sorted, func(a, b check) bool { return key(a) == key(b) })
}

// baseline requires every check to pass without a mutant. A failing check would seem to find
// every mutant.
func (rn *runner) baseline(checks []check) error {
	once := distinct(checks, func(c check) string { return c.name })
	return rn.each(len(once), func(i int) error {
		// The empty name activates no mutant.
		o, err := rn.run(once[i], "")
		// A failed check normally has Killed set. A general search that runs out of time has only
		// How, the description of the failure. Neither may happen without a mutant.
		if err == nil && (o.Killed || o.How != "") {
			err = fmt.Errorf("%s is red without a mutant (%s):\n%s", once[i].name, o.How, o.output)
		}
		return err
	})
}

// tryMutant runs a mutant's named test. As far as d says, it also runs the general searches, and
// the whole package if the named test has missed the mutant.
func (rn *runner) tryMutant(m mutant.Mutant, named check, d depth) (row, error) {
	r := row{
		mutant:  m,
		Name:    m.Name,
		Breaks:  m.Breaks,
		Package: m.Package(),
		Broad:   map[string]outcome{},
	}
	runCheck := func(c check) (outcome, error) {
		o, err := rn.run(c, m.Name)
		if o.Killed && r.Killed == "" {
			r.Killed = c.name
			r.How = o.How
			r.Seconds = o.Seconds
		}
		return o, err
	}
	o, err := runCheck(named)
	if err != nil {
		return r, err
	}

	if !o.Killed {
		r.Missed = append(r.Missed, named.name)
	}
	if !o.Killed && d == allChecks {
		if _, err := runCheck(wholePackage(m.Package())); err != nil {
			return r, err
		}
	}

	for _, p := range d.searches(m) {
		o, err := runCheck(searchCheck(p))
		if err != nil {
			return r, err
		}
		r.Broad[searchCheck(p).name] = o
		// m.Also is a bit set of the searches that the table expects to find this mutant.
		if m.Also&p != 0 && !o.Killed {
			r.Missed = append(r.Missed, searchCheck(p).name)
		}
	}
	return r, nil
}

// each calls do with 0 to n-1, as many at a time as there are jobs, and joins the errors.
func (rn *runner) each(n int, do func(int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			rn.jobs <- struct{}{}
			defer func() { <-rn.jobs }()
			errs[i] = do(i)
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
