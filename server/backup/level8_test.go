//go:build integration

package backup_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// The folders in testdata/level8 have backups of one simulated node that ran at upgrade level 8, at
// which this version does not serve. So they cannot be made again. Each test tells its story.

// level8Facts is what a story has noted. Groups are the owners of the name "a", in their order.
type level8Facts struct {
	Groups  []flotilla.GroupID
	At      time.Time
	Catalog string
	CAs     [][]byte
	Hash    flotilla.StateHash
}

// level8Backup returns a cluster without nodes, with a copy of a stored backup.
func level8Backup(t *testing.T, story string) (c *cluster, facts level8Facts) {
	dir := filepath.Join("testdata", "level8", story)
	text, err := os.ReadFile(filepath.Join(dir, "facts.json"))
	check(t, err)
	check(t, json.Unmarshal(text, &facts))
	c = &cluster{t: t, source: backup.Source{Location: bucket.Location{URL: t.TempDir()}, TempDir: t.TempDir()}}
	check(t, os.CopyFS(c.source.URL, os.DirFS(filepath.Join(dir, "bucket"))))
	return c, facts
}

// The keyspace was open, was closed, and was deleted after At. Only Catalog has it closed.
func TestPolicyWithoutATenureIsExactOrRefused(t *testing.T) {
	for name, harm := range map[string]func(string) error{
		"lost":    os.Remove,
		"damaged": func(file string) error { return os.Truncate(file, 50) },
	} {
		t.Run(name, func(t *testing.T) {
			c, facts := level8Backup(t, "closed")
			c.expectPolicyLost(facts.Groups[0], facts.At, false)
			check(t, harm(filepath.Join(c.source.URL, facts.Catalog)))
			c.expectPolicyLost(facts.Groups[0], facts.At, true)
		})
	}
}

// The first keyspace trusted the first CA at At, and was restored in place. Its successor exchanged
// that CA for the second, and was deleted. The next tenant trusts the third. Without a tenure, a
// keyspace comes back only with the trust that the last owner of its name has too.
func TestTrustWithoutATenurePassesToNoOtherTenant(t *testing.T) {
	c, facts := level8Backup(t, "tenants")
	c.expectTrust(facts.Groups[0])
	c.expectTrust(facts.Groups[1])
	c.expectTrust(facts.Groups[2], catalog.Authority(facts.CAs[2]))

	planned := c.plannedAt(facts.At).Catalog
	owner, exists := planned.Keyspace("a")
	if g, _ := planned.FindGroup(owner); !exists || len(g.Access.Authorities) > 0 {
		t.Errorf("a restore of the cluster gives the name to group %d, with %d CAs", owner, len(g.Access.Authorities))
	}
}

// Three keyspaces were created and deleted during one outage. The test reverses their times.
func TestDeletionsThatHaveWaitedOrderOwnersAgainstTheClocks(t *testing.T) {
	c, facts := level8Backup(t, "waiting")
	if got := c.ownersAgainstTheClocks(); !slices.Equal(got, facts.Groups) {
		t.Errorf("the holders are %v, want %v", got, facts.Groups)
	}
}

// The first keyspace was set aside before the backup began. It has no tenure, and got its base only
// at the finalization, after that of the second. That had the name at At, and is deleted.
func TestClusterRestoreTakesNoOtherTenantsData(t *testing.T) {
	c, facts := level8Backup(t, "kept")
	second := facts.Groups[1]
	if k := c.plannedAt(facts.At).Keyspaces[second]; k == nil || k.History.ID().Group != second {
		t.Errorf("group %d would come from %+v", second, k)
	}
}

// The keyspace was set aside and resumed, and was written to after the upgrade was finalized. So it
// has two histories, of which the first has ended. Hash is that of its last state.
func TestVerifyLatestChecksOnlyTheLastHistoryOfAResumedKeyspace(t *testing.T) {
	c, facts := level8Backup(t, "resumed")
	g := facts.Groups[0]
	if got := c.verdictsOn(g, facts.Hash); len(got) != 1 || got[0].Err != nil || got[0].Name != "a"+stage.ReplacedSuffix(g) {
		t.Errorf("the verdicts are %+v", got)
	}
}
