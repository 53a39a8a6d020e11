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
//
// With -lies it plants the lying proofs instead (mutant.Lies), and runs seeds of the crossings'
// accidents with each. Those must pass, because no wrong proof may cost a key.
//
//	scripts/mutants.sh -lies 50 -seed 1000    # the seeds 1000 to 1049, with each lying proof
package main

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"flotilla/internal/testutil/mutant"
)

func main() {
	quick := flag.Bool("quick", false, "run each mutant against its named test only")
	claimed := flag.Bool("claimed", false, "run each mutant against its named test, and the searches that its row names")
	list := flag.Bool("list", false, "print the table and run nothing")
	file := flag.String("json", "", "write the outcome to this file, too")
	jobs := flag.Int("jobs", runtime.NumCPU(), "checks to run at a time")
	lies := flag.Uint64("lies", 0, "run this many seeds of the accidents with each lying proof, and demand that they pass")
	seed := flag.Uint64("seed", 1, "the first of those seeds")
	flag.Parse()

	o := options{depth: allChecks, list: *list, file: *file, jobs: *jobs, lies: *lies, seed: *seed}
	switch {
	case *lies > 0 && (*quick || *claimed || *file != ""):
		fmt.Fprintln(os.Stderr, "mutants: -lies takes neither -quick, -claimed nor -json")
		os.Exit(2)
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
	// lies is the number of seeds for each lying proof, or 0 for the other mutants. seed is the
	// first.
	lies, seed uint64
}

func run(names []string, o options) error {
	table := mutant.All()
	if o.lies > 0 {
		table = mutant.Lies()
	}
	chosen, err := choose(table, names)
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

	if o.lies > 0 {
		return rn.tryLies(os.Stdout, chosen, accidentsCheck(o.seed, o.lies))
	}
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

// choose returns the mutants of a table with the given names. If names is empty, it returns all.
func choose(table []mutant.Mutant, names []string) ([]mutant.Mutant, error) {
	if len(names) == 0 {
		return table, nil
	}
	var chosen []mutant.Mutant
	for _, n := range names {
		i := slices.IndexFunc(table, func(m mutant.Mutant) bool { return m.Name == mutant.Name(n) })
		if i < 0 {
			return nil, fmt.Errorf("no mutant is called %q; -list prints the table", n)
		}
		chosen = append(chosen, table[i])
	}
	return chosen, nil
}
