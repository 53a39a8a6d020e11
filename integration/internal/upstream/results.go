package upstream

import (
	"cmp"
	"regexp"
	"strings"
)

// Outcome is how a test has ended, as package testing prints it. It is empty if the test never
// ended.
type Outcome string

// The outcomes of a test.
const (
	Pass Outcome = "PASS"
	Fail Outcome = "FAIL"
	Skip Outcome = "SKIP"
)

// Result is the end of one test or subtest.
type Result struct {
	Outcome Outcome
	Output  string
}

// Results has the result of each test and subtest by its full name.
type Results map[string]Result

// marker matches the lines with which -test.v=test2json begins, resumes and ends a test.
var marker = regexp.MustCompile(`\x16(?:=== \w+|--- (\w+):) *(\S*)`)

// Parse reads the output of a test program that ran with -test.v=test2json. go tool test2json could
// do so, but it would have to be compiled first. due names the tests that were to run. One that is
// missing from the output gets an empty result.
func Parse(log string, due []string) Results {
	results := Results{}
	for _, test := range due {
		results[test] = Result{}
	}

	test := ""
	for line := range strings.Lines(log) {
		if m := marker.FindStringSubmatch(line); m != nil {
			test = m[2]
			results[test] = Result{cmp.Or(Outcome(m[1]), results[test].Outcome), results[test].Output}
		} else {
			results[test] = Result{results[test].Outcome, results[test].Output + line}
		}
	}
	delete(results, "") // the output outside of tests
	return results
}

// count returns how many top-level tests, and how many subtests, had each outcome.
func (rs Results) count() (tests, subtests map[Outcome]int) {
	tests, subtests = map[Outcome]int{}, map[Outcome]int{}
	for name, r := range rs {
		if strings.Contains(name, "/") {
			subtests[r.Outcome]++
		} else {
			tests[r.Outcome]++
		}
	}
	return tests, subtests
}

// followsFromSubtests reports whether a test's outcome only sums up those of its subtests.
func (rs Results) followsFromSubtests(name string) bool {
	outcome := rs[name].Outcome
	for other, r := range rs {
		if strings.HasPrefix(other, name+"/") && (outcome == Pass || outcome == Fail && r.Outcome == Fail) {
			return true
		}
	}
	return false
}
