//go:build manual

package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

// The outcomes of a test, as go tool test2json names them.
const (
	pass = "pass"
	fail = "fail"
	skip = "skip"
)

// result is the end of one of Kubernetes' tests or subtests.
type result struct {
	outcome string // empty if the test never ended
	output  string
}

// difference is a test or subtest of Kubernetes that does not pass.
type difference struct {
	test    string
	outcome string
	says    string // is in the test's output, so that it cannot fail for another reason unnoticed
	why     string
}

// differences is the whole list, by suite. It holds for both passes.
var differences = map[string][]difference{
	"cacher": {
		skippedList("false", "test_List_with_limit_at_resource_version_0"),
		skippedList("false", "test_List_with_limit_at_resource_version_0_match=NotOlderThan"),
		skippedList("true", "test_List_with_limit_at_resource_version_0"),
		skippedList("true", "test_List_with_limit_at_resource_version_0_match=NotOlderThan"),
	},
}

func skippedList(fromSnapshot, name string) difference {
	return difference{
		test:    "TestLists/ListFromCacheSnapshot=" + fromSnapshot + "/List/" + name,
		outcome: skip,
		why:     "Kubernetes skips it for the watch cache, whatever the store",
	}
}

// compare describes each outcome that the list does not predict. tests are the top-level tests that
// were to run. If whole is set, these are all, so every entry of the list must be met.
func compare(tests []string, results map[string]result, list []difference, whole bool) (mismatches []string) {
	due := slices.Clone(tests)
	listed := map[string]difference{}
	for _, d := range list {
		listed[d.test] = d
		if whole {
			due = append(due, d.test)
		}
	}
	for _, name := range due {
		if _, ran := results[name]; !ran {
			mismatches = append(mismatches, name+" did not run")
		}
	}

	for _, name := range slices.Sorted(maps.Keys(results)) {
		got := results[name]
		want, found := listed[name]
		if !found {
			want = difference{outcome: pass, why: "it is not listed as a difference"}
		}
		switch {
		case !found && got.outcome == fail && hasFailedSubtest(results, name):
			// The subtest is judged instead.
		case got.outcome != want.outcome:
			mismatches = append(mismatches, fmt.Sprintf("%s: got %s, want %s (%s)\n%s",
				name, cmp.Or(got.outcome, "no result"), want.outcome, want.why, got.output))
		case !strings.Contains(got.output, want.says):
			mismatches = append(mismatches, fmt.Sprintf("%s: its output lacks %q (%s)\n%s",
				name, want.says, want.why, got.output))
		}
	}
	return mismatches
}

func hasFailedSubtest(results map[string]result, name string) bool {
	for other, r := range results {
		if r.outcome == fail && strings.HasPrefix(other, name+"/") {
			return true
		}
	}
	return false
}

func TestListIsCheckedBothWays(t *testing.T) {
	list := []difference{{test: "A/listed", outcome: fail, says: "refused"}}
	for name, c := range map[string]struct {
		change     func(map[string]result)
		mismatches int
	}{
		"as listed":              {func(map[string]result) {}, 0},
		"a listed test passes":   {func(r map[string]result) { r["A"], r["A/listed"] = r["B"], r["B"] }, 1},
		"a listed test is gone":  {func(r map[string]result) { r["A"] = r["B"]; delete(r, "A/listed") }, 1},
		"another reason":         {func(r map[string]result) { r["A/listed"] = result{fail, "timed out"} }, 1},
		"an unlisted test fails": {func(r map[string]result) { r["A/other"] = result{fail, "refused"} }, 1},
		"only the parent fails":  {func(r map[string]result) { r["B/a"], r["B"] = r["B"], r["A"] }, 1},
		"a subtest is skipped":   {func(r map[string]result) { r["B/a"] = result{skip, ""} }, 1},
		"a test never ends":      {func(r map[string]result) { r["B"] = result{} }, 1},
		"nothing ran":            {func(r map[string]result) { clear(r) }, 3},
	} {
		results := map[string]result{"A": {fail, ""}, "A/listed": {fail, "refused"}, "B": {pass, ""}}
		c.change(results)
		if got := compare([]string{"A", "B"}, results, list, true); len(got) != c.mismatches {
			t.Errorf("%s: got %q, want %d mismatches", name, got, c.mismatches)
		}
	}
}
