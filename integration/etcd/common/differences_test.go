package common

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The outcomes of a test, as package testing prints them.
const (
	pass = "PASS"
	fail = "FAIL"
	skip = "SKIP"
)

// difference names tests of etcd that do not pass.
type difference struct {
	tests    []string
	subtests string // a regular expression; empty for all of them
	kind     string // open or closed; empty for both
	outcome  string
	says     string // is in the test's output, so that it cannot fail for another reason unnoticed
	why      string
}

// differences is the whole list. docs/internals/verification.md names those that fail.
var differences = []difference{
	{
		tests:   []string{"TestMemberAdd", "TestMemberRemove", "TestAuthMemberAdd", "TestAuthMemberRemove"},
		outcome: fail, says: "Unimplemented",
		why: "nodes belong to the cluster, so a tenant cannot add or remove one",
	},
	{
		tests:   []string{"TestAuthJWTOnly"},
		outcome: fail, says: "invalid auth token",
		why: "a keyspace accepts only tokens that a node has issued",
	},
	{
		tests:   []string{"TestAuthority"},
		outcome: fail, says: "does not implement TemplateEndpoints",
		why: "it tests a header that etcd's client sends, and needs a server that records its requests",
	},
	{
		tests:   []string{"TestVerifyHashKVAfterCompactAndDefrag"},
		outcome: fail, says: "Not equal",
		why: "after a compaction etcd answers with the earlier hash from a cache, and a keyspace hashes what is left",
	},
	{
		tests: []string{"TestAuthDisable", "TestAuthGracefulDisable"}, kind: closed,
		outcome: fail, says: "Auth stays on",
		why: "a client with only a password may not switch Auth off, which would lock it out",
	},
	{
		tests: []string{"TestKVGetStream"}, subtests: `descending|sorted_by|(revision|version|value,)_ascending`,
		outcome: skip, says: "options not supported by RangeStream",
		why: "etcd's RangeStream does not sort or filter",
	},
	{
		tests: []string{
			"TestDowngradeWithNoAuth", "TestDowngradeWithInvalidAuth", "TestDowngradeWithRootAuth",
			"TestDowngradeWithUserAuth",
			"TestMoveLeaderWithNoAuth", "TestMoveLeaderWithInvalidAuth", "TestMoveLeaderWithRootAuth",
			"TestMoveLeaderWithUserAuth",
			"TestSnapshotWithNoAuth", "TestSnapshotWithInvalidAuth", "TestSnapshotWithRootAuth",
			"TestSnapshotWithUserAuth",
		},
		outcome: skip,
		why:     "etcd has not written these tests yet",
	},
}

func (d difference) covers(name, kind string) bool {
	test, subtest, _ := strings.Cut(name, "/")
	return cmp.Or(d.kind, kind) == kind &&
		slices.Contains(d.tests, test) &&
		regexp.MustCompile(d.subtests).MatchString(subtest)
}

// compare counts the outcomes of a run, and describes each that the list does not predict.
func compare(results map[string]result, list []difference, kind string) (counts map[string]int, mismatches []string) {
	counts = map[string]int{}
	for _, name := range slices.Sorted(maps.Keys(results)) {
		if followsFromSubtests(results, name) {
			continue
		}
		got := results[name]
		want := difference{outcome: pass, why: "it is not listed as a difference"}
		if i := slices.IndexFunc(list, func(d difference) bool { return d.covers(name, kind) }); i >= 0 {
			want = list[i]
		}

		counts[got.outcome]++
		switch {
		case got.outcome != want.outcome:
			mismatches = append(mismatches,
				fmt.Sprintf("%s: got %s, want %s (%s)\n%s",
					name, cmp.Or(got.outcome, "no result"), want.outcome, want.why, got.output))
		case !strings.Contains(got.output, want.says):
			mismatches = append(mismatches, fmt.Sprintf("%s: its output lacks %q (%s)\n%s",
				name, want.says, want.why, got.output))
		}
	}
	return counts, mismatches
}

// followsFromSubtests reports whether a test's outcome only sums up those of its subtests.
func followsFromSubtests(results map[string]result, name string) bool {
	outcome := results[name].outcome
	for other, r := range results {
		if strings.HasPrefix(other, name+"/") && (outcome == pass || outcome == fail && r.outcome == fail) {
			return true
		}
	}
	return false
}

// requireListedTests keeps a test that etcd has dropped or renamed from staying in the list.
func requireListedTests(t *testing.T, all []string) {
	for _, d := range differences {
		for _, name := range d.tests {
			if !slices.Contains(all, name) {
				t.Errorf("%s is listed as a difference, but etcd has no such test", name)
			}
		}
	}
}

func TestDocsNameTheTestsThatFail(t *testing.T) {
	page, err := os.ReadFile("../../../docs/internals/verification.md")
	must(t, err)
	_, section, _ := strings.Cut(string(page), "### etcd's own tests\n")
	section, _, _ = strings.Cut(section, "\n#")
	var want []string
	for _, d := range differences {
		for _, name := range d.tests {
			if d.outcome == fail {
				want = append(want, "`"+name+"`")
			}
		}
	}
	if got := regexp.MustCompile("`Test\\w+`").FindAllString(section, -1); !slices.Equal(got, want) {
		t.Errorf("docs/internals/verification.md names %v, want %v", got, want)
	}
}

func TestListIsCheckedBothWays(t *testing.T) {
	list := []difference{
		{tests: []string{"Listed"}, outcome: fail, says: "refused"},
		{tests: []string{"Closed"}, kind: closed, outcome: fail},
	}
	for name, c := range map[string]struct {
		results    map[string]result
		mismatches int
	}{
		"as listed":                {map[string]result{"Listed": {fail, ""}, "Listed/a": {fail, "refused"}, "Other": {pass, ""}}, 0},
		"a listed test passes":     {map[string]result{"Listed": {pass, "refused"}}, 1},
		"a listed subtest passes":  {map[string]result{"Listed": {fail, ""}, "Listed/a": {fail, "refused"}, "Listed/b": {pass, ""}}, 1},
		"another reason":           {map[string]result{"Listed": {fail, "timed out"}}, 1},
		"another kind of keyspace": {map[string]result{"Closed": {fail, ""}}, 1},
		"an unlisted test fails":   {map[string]result{"Other": {fail, ""}}, 1},
		"only the parent fails":    {map[string]result{"Other": {fail, ""}, "Other/a": {pass, ""}}, 1},
		"a subtest is skipped":     {map[string]result{"Other": {pass, ""}, "Other/a": {skip, ""}}, 1},
		"a test never ends":        {map[string]result{"Other": {}, "Other/a": {pass, ""}}, 1},
	} {
		if _, got := compare(c.results, list, open); len(got) != c.mismatches {
			t.Errorf("%s: got %q, want %d mismatches", name, got, c.mismatches)
		}
	}
}
