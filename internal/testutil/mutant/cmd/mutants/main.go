// Command mutants shows whether the tests find deliberate bugs. Such a bug is called a mutant, and
// package internal/testutil/mutant lists them all. The command switches on one mutant at a time,
// and shows which check finds it and how fast. It exits with 1 if a mutant survives, which means
// that no check finds it, or if a check fails without any mutant.
//
// There are three kinds of checks. A mutant's named test is the one that its row of the list names
// (Mutant.Killer). The second kind is all tests of its package. A broad proof is a general search
// for misbehaviour, such as a simulation (mutant.Proof).
//
//	scripts/mutants.sh                        # named tests, packages and broad proofs
//	scripts/mutants.sh -quick                 # only each mutant's named test
//	scripts/mutants.sh -claimed               # also the broad proofs that its row names
//	scripts/mutants.sh two-votes skip-fsync   # only these mutants
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"time"

	"flotilla/internal/testutil/mutant"
)

func main() {
	quick := flag.Bool("quick", false, "run each mutant against its named test only")
	claimed := flag.Bool("claimed", false, "run each mutant against its named test, and the searches that its row names")
	list := flag.Bool("list", false, "print the table and run nothing")
	file := flag.String("json", "", "write the outcome to this file, too")
	jobs := flag.Int("jobs", runtime.NumCPU(), "checks to run at a time")
	flag.Parse()

	o := options{depth: allChecks, list: *list, file: *file, jobs: *jobs}
	switch {
	case *quick && *claimed:
		fmt.Fprintln(os.Stderr, "mutants: give either -quick or -claimed")
		os.Exit(2)
	case *quick:
		o.depth = namedTest
	case *claimed:
		o.depth = claimedChecks
	}
	if err := run(flag.Args(), o); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

// options are what the command line says.
type options struct {
	depth depth
	list  bool
	file  string
	jobs  int
}

func run(names []string, o options) error {
	chosen, err := choose(names)
	if err != nil {
		return err
	}
	if o.list {
		for _, m := range chosen {
			fmt.Printf("%-26s %-16s %s\n", m.Name, m.Package(), m.Breaks)
		}
		return nil
	}

	began := time.Now()
	rn, err := newRunner(o.jobs)
	if err != nil {
		return err
	}
	defer rn.close()

	rows, err := rn.try(chosen, o.depth)
	if err != nil {
		return err
	}
	if o.file != "" {
		if err := writeJSON(o.file, rows); err != nil {
			return err
		}
	}
	return report(os.Stdout, rows, time.Since(began))
}

// choose returns the mutants with the given names. If names is empty, it returns all mutants.
func choose(names []string) ([]mutant.Mutant, error) {
	if len(names) == 0 {
		return mutant.All(), nil
	}
	var chosen []mutant.Mutant
	for _, n := range names {
		m, known := mutant.Find(mutant.Name(n))
		if !known {
			return nil, fmt.Errorf("no mutant is called %q; -list prints the table", n)
		}
		chosen = append(chosen, m)
	}
	return chosen, nil
}
