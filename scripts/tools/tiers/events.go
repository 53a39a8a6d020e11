package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// event is a line of go test -json.
type event struct {
	Action, Package, Test, Output string
	Elapsed                       float64
}

// leftToItsTurn is the Action of the events that rota adds to those of go test.
const leftToItsTurn = "left"

// readEvents reads the output of go test -json, and calls f for each line. A line that is not JSON,
// such as a message of the go command, is passed as an "output" event with an empty Package.
func readEvents(in io.Reader, f func(e event, line []byte) error) error {
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 64<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			e = event{Action: "output", Output: lines.Text() + "\n"}
		}
		if err := f(e, lines.Bytes()); err != nil {
			return err
		}
	}
	return lines.Err()
}

// printEvents reads the output of go test -json from in. It prints to out the result of each
// package, and the output of each test that has failed or never ended. It holds output back until
// the result of the package shows whether it is needed.
//
// It also copies the result event of each test to results, the file from which report later makes
// its summary.
func printEvents(in io.Reader, results, out io.Writer) error {
	p := eventPrinter{results: results, out: out, pending: map[string][]event{}}
	return readEvents(in, p.handle)
}

// eventPrinter holds the state of printEvents.
type eventPrinter struct {
	results, out io.Writer
	// pending holds each package's output, except that of the tests which have passed or were
	// skipped.
	pending map[string][]event
}

// handle processes the event e, whose JSON is line.
func (p *eventPrinter) handle(e event, line []byte) error {
	isResult := e.Action == "pass" || e.Action == "fail" || e.Action == "skip"
	switch {
	case e.Package == "":
		fmt.Fprint(p.out, e.Output)
	case e.Action == "output":
		isProgress := strings.HasPrefix(e.Output, "=== ") || e.Output == "PASS\n"
		if !isProgress {
			p.pending[e.Package] = append(p.pending[e.Package], e)
		}
	case isResult && e.Test != "":
		return p.endTest(e, line)
	case isResult && e.Action != "skip": // a package is skipped if it has no tests
		p.endPackage(e)
	}
	return nil
}

// endTest copies the result of a test to p.results, and drops its output unless it has failed.
func (p *eventPrinter) endTest(e event, line []byte) error {
	if e.Action != "fail" {
		p.pending[e.Package] = slices.DeleteFunc(p.pending[e.Package], func(o event) bool {
			return o.Test == e.Test
		})
	}
	// Use a single write, since several processes may append to the file.
	_, err := fmt.Fprintf(p.results, "%s\n", line)
	return err
}

// endPackage prints all pending output of a package that has failed, and only the "ok" line of one
// that has passed.
func (p *eventPrinter) endPackage(e event) {
	for _, o := range p.pending[e.Package] {
		if e.Action == "fail" || strings.HasPrefix(o.Output, "ok ") {
			fmt.Fprint(p.out, o.Output)
		}
	}
}

// allTiers lists the build tags of all tiers. A tier is the set of tests that one tag selects. The
// project's full run of checks runs all tiers except manual.
var allTiers = []string{"integration", "e2e", "programs", "upgrade", "long", "manual"}

// report prints the ten slowest tests and the totals, and returns an error if a test has not
// passed. events holds the results that printEvents has copied. tests lists all tests found in
// the source.
//
// tags names the tiers that were run. If it is not empty, report also makes sure that no test was
// forgotten: each test of those tiers must have a result, and each test in the source must belong
// to some tier. Only a test that was left to its turn needs no result. It is counted apart.
func report(events io.Reader, tests []test, tags []string, out io.Writer) error {
	passed := map[string]float64{}
	failed := map[string]bool{}
	left := map[string]string{} // the package of each test that was left to its turn
	err := readEvents(events, func(e event, _ []byte) error {
		switch name := e.Package + " " + e.Test; {
		case e.Test == "" || strings.Contains(e.Test, "/"):
			// Count only top-level tests, not packages or subtests.
		case e.Action == "pass":
			passed[name] = max(passed[name], e.Elapsed)
		case e.Action == "fail":
			failed[name] = true
		case e.Action == leftToItsTurn:
			left[name] = e.Package
		}
		return nil
	})
	if err != nil {
		return err
	}

	slowest := slices.SortedFunc(maps.Keys(passed), func(a, b string) int {
		return cmp.Compare(passed[b], passed[a])
	})
	fmt.Fprintln(out, "The slowest tests, in wall time:")
	for _, name := range slowest[:min(10, len(slowest))] {
		fmt.Fprintf(out, "%6.1f s  %s\n", passed[name], name)
	}

	for _, t := range tests {
		name := t.pkg() + " " + t.name
		if _, ok := passed[name]; ok || failed[name] || left[name] != "" || len(tags) == 0 {
			continue
		}
		// The test has no result. That is a failure if it belongs to no tier at all, or to one of
		// the tiers that were run.
		if !t.inTiers(allTiers...) || t.inTiers(tags...) {
			fmt.Fprintf(out, "%s/%s: %s was skipped, or no step runs it\n", t.dir, t.file, t.name)
			failed[name] = true
		}
	}

	maps.DeleteFunc(passed, func(name string, _ float64) bool { return failed[name] })
	maps.DeleteFunc(left, func(name, _ string) bool {
		_, ok := passed[name]
		return ok || failed[name]
	})
	printLeft(left, out)
	fmt.Fprintf(out, "%d passed, %d failed, %d left to their turn\n", len(passed), len(failed), len(left))
	if len(failed) > 0 {
		return fmt.Errorf("not passed: %s", strings.Join(slices.Sorted(maps.Keys(failed)), ", "))
	}
	return nil
}

// printLeft prints how many tests of each package were left to their turn. left has the package of
// each such test.
func printLeft(left map[string]string, out io.Writer) {
	if len(left) == 0 {
		return
	}
	counts := map[string]int{}
	for _, pkg := range left {
		counts[pkg]++
	}
	fmt.Fprintln(out, "Tests that were left to their turn, and that --all runs:")
	for _, pkg := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(out, "%8d  %s\n", counts[pkg], pkg)
	}
}
