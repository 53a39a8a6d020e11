package upstream

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Difference names tests that do not pass.
type Difference struct {
	Tests    []string // top-level tests
	Subtests string   // a regular expression; empty for all of them
	Outcome  Outcome
	Says     string // is in the test's output, so that it cannot fail for another reason unnoticed
	Why      string
}

func (d Difference) covers(name string) bool {
	test, subtest, _ := strings.Cut(name, "/")
	return slices.Contains(d.Tests, test) && regexp.MustCompile(d.Subtests).MatchString(subtest)
}

// Judge fails t unless the results agree with the list, and logs their counts. whole says that all
// of the project's tests were to run.
func (rs Results) Judge(t testing.TB, list []Difference, whole bool) {
	t.Helper()
	problems := rs.mismatches(list)
	if whole {
		problems = append(problems, rs.unused(list)...)
	}
	for _, problem := range problems {
		t.Error(problem)
	}

	tests, subtests := rs.count()
	t.Logf("tests: %d passed, %d failed, %d skipped", tests[Pass], tests[Fail], tests[Skip])
	t.Logf("subtests: %d passed, %d failed, %d skipped", subtests[Pass], subtests[Fail], subtests[Skip])
}

// mismatches describes each outcome that the list does not predict.
func (rs Results) mismatches(list []Difference) []string {
	var mismatches []string
	for _, name := range slices.Sorted(maps.Keys(rs)) {
		if rs.followsFromSubtests(name) {
			continue
		}
		got := rs[name]
		want := Difference{Outcome: Pass, Why: "it is not listed as a difference"}
		if i := slices.IndexFunc(list, func(d Difference) bool { return d.covers(name) }); i >= 0 {
			want = list[i]
		}

		switch {
		case got.Outcome != want.Outcome:
			mismatches = append(mismatches, fmt.Sprintf("%s: got %s, want %s (%s)\n%s",
				name, cmp.Or(got.Outcome, "no result"), want.Outcome, want.Why, got.Output))
		case !strings.Contains(got.Output, want.Says):
			mismatches = append(mismatches, fmt.Sprintf("%s: its output lacks %q (%s)\n%s",
				name, want.Says, want.Why, got.Output))
		}
	}
	return mismatches
}

// unused describes each listed test that has no result. After a run of all tests, it keeps one that
// the other project has dropped or renamed from staying in the list.
func (rs Results) unused(list []Difference) []string {
	var unused []string
	names := slices.Collect(maps.Keys(rs))
	for _, d := range list {
		for _, test := range d.Tests {
			one := Difference{Tests: []string{test}, Subtests: d.Subtests}
			if !slices.ContainsFunc(names, one.covers) {
				unused = append(unused, fmt.Sprintf("%s is listed as a difference, but did not run (%s)", test, d.Why))
			}
		}
	}
	return unused
}
