package common

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"flotilla/integration/internal/upstream"
)

// differences is the list for an open keyspace. integration/README.md names the tests
// that fail.
var differences = []upstream.Difference{
	{
		Tests:   []string{"TestMemberAdd", "TestMemberRemove", "TestAuthMemberAdd", "TestAuthMemberRemove"},
		Outcome: upstream.Fail, Says: "Unimplemented",
		Why: "nodes belong to the cluster, so a tenant cannot add or remove one",
	},
	{
		Tests:   []string{"TestAuthJWTOnly"},
		Outcome: upstream.Fail, Says: "invalid auth token",
		Why: "a keyspace accepts only tokens that a node has issued",
	},
	{
		Tests:   []string{"TestAuthority"},
		Outcome: upstream.Fail, Says: "does not implement TemplateEndpoints",
		Why: "it tests a header that etcd's client sends, and needs a server that records its requests",
	},
	{
		Tests:   []string{"TestVerifyHashKVAfterCompactAndDefrag"},
		Outcome: upstream.Fail, Says: "Not equal",
		Why: "after a compaction etcd answers with the earlier hash from a cache, and a keyspace hashes what is left",
	},
	{
		Tests: []string{"TestKVGetStream"}, Subtests: `descending|sorted_by|(revision|version|value,)_ascending`,
		Outcome: upstream.Skip, Says: "options not supported by RangeStream",
		Why: "etcd's RangeStream does not sort or filter",
	},
	{
		Tests: []string{
			"TestDowngradeWithNoAuth", "TestDowngradeWithInvalidAuth", "TestDowngradeWithRootAuth",
			"TestDowngradeWithUserAuth",
			"TestMoveLeaderWithNoAuth", "TestMoveLeaderWithInvalidAuth", "TestMoveLeaderWithRootAuth",
			"TestMoveLeaderWithUserAuth",
			"TestSnapshotWithNoAuth", "TestSnapshotWithInvalidAuth", "TestSnapshotWithRootAuth",
			"TestSnapshotWithUserAuth",
		},
		Outcome: upstream.Skip,
		Why:     "etcd has not written these tests yet",
	},
}

// closedDifferences adds those that only a closed keyspace has.
var closedDifferences = slices.Concat(differences, []upstream.Difference{
	{
		Tests:   []string{"TestAuthDisable", "TestAuthGracefulDisable"},
		Outcome: upstream.Fail, Says: "Auth stays on",
		Why: "a client with only a password may not switch Auth off, which would lock it out",
	},
})

func TestDocsNameTheTestsThatFail(t *testing.T) {
	page, err := os.ReadFile("../../README.md")
	must(t, err)
	_, section, _ := strings.Cut(string(page), "### etcd's own tests\n")
	section, _, _ = strings.Cut(section, "\n#")
	var want []string
	for _, d := range closedDifferences {
		for _, name := range d.Tests {
			if d.Outcome == upstream.Fail {
				want = append(want, "`"+name+"`")
			}
		}
	}
	if got := regexp.MustCompile("`Test\\w+`").FindAllString(section, -1); !slices.Equal(got, want) {
		t.Errorf("integration/README.md names %v, want %v", got, want)
	}
}
