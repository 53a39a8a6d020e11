package main

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"sync"
	"time"

	"flotilla/internal/testutil/mutant"
)

// secondsPerSeed is far more than a seed of the accidents takes, even on a busy machine.
const secondsPerSeed = 30

// accidentsCheck returns the check that runs some seeds of the crossings' accidents.
func accidentsCheck(first, seeds uint64) check {
	return check{
		name:   "accidents",
		source: "integration/crossings.test",
		args: []string{
			"-test.v", "-test.run", "^TestAccidents$",
			fmt.Sprint("-crossing-seed=", first), fmt.Sprint("-crossing-seeds=", seeds),
		},
		passed:  regexp.MustCompile(`(?m)^--- PASS: TestAccidents `),
		timeout: timeout + time.Duration(seeds)*secondsPerSeed*time.Second,
	}
}

var (
	// keysJudged matches the line in which the accidents count what they have judged.
	keysJudged = regexp.MustCompile(`keys judged: .*`)
	// passedSeed matches the lines about a seed that has passed, which hide those of a failure.
	passedSeed = regexp.MustCompile(`(?m)^(?:=== .*| *--- PASS: .*| *\S+_test\.go:\d+: begin with .*)\n`)
)

// tryLies runs c with each of the chosen lying proofs, and fails if c does. It prints the result of
// each as soon as it is known.
func (rn *runner) tryLies(out io.Writer, chosen []mutant.Mutant, c check) error {
	if err := rn.build(mutant.Lies(), []check{c}); err != nil {
		return err
	}

	var mu sync.Mutex
	var failed []string
	err := rn.each(len(chosen), func(i int) error {
		name := chosen[i].Name
		o, err := rn.run(c, name)
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		if !o.Killed {
			fmt.Fprintf(out, "%-28s loses no key  %5.0f s  %s\n", name, o.Seconds, keysJudged.FindString(o.output))
			return nil
		}
		failed = append(failed, string(name))
		fmt.Fprintf(out, "%-28s FAILS         %5.0f s\n%s\nrepeat a seed with: scripts/mutants.sh -lies 1 -seed N %[1]s\n",
			name, o.Seconds, passedSeed.ReplaceAllString(o.output, ""))
		return nil
	})
	if len(failed) > 0 {
		err = errors.Join(err, fmt.Errorf("the accidents fail with %s", strings.Join(failed, ", ")))
	}
	return err
}
