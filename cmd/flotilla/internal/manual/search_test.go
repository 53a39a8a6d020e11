package manual

import (
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func TestRanking(t *testing.T) {
	files := fstest.MapFS{}
	for name, text := range map[string]string{
		"README.md":           "# Manual\n[Go back to a point in time](guide.md#rewind)\n",
		"guide.md":            "# Tenants\n## Change the quota\nRaise it.\n## Rewind\nRestore it.\n## Connect\nDial.\n## Notes\nA lease, a lease, a lease. Add a key to a node.\n",
		"scale.md":            "# Scale\n## Add a node\nJoin.\n## Remove a node\nDrain. A [link](guide.md#rewind).\n",
		"security.md":         "# Certificates\n## Rotating\nIssue new ones.\n## Logs\nThey rotate daily.\n",
		"troubleshooting.md":  "# Troubleshooting\n## connection refused\n```text\ndial ... refused\n```\n## link_quota\nIt is full.\n## late\nNo point in time.\n",
		"reference/limits.md": "# Limits\n## Quota\nIt is 2 GiB.\n## Flags\nGive `--etcd-listen`.\n## Ports\nListen to it, as etcd does.\n",
		"internals/format.md": "# Formats\n## Quota\nEight bytes.\n## Leases\nSixteen bytes.\n",
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	m := newManual(files)
	for query, want := range map[string]string{
		"quota":                  "guide.md#change-the-quota troubleshooting.md#link_quota reference/limits.md#quota internals/format.md#quota",
		"lease":                  "internals/format.md#leases guide.md#notes",
		"How do I add nodes?":    "scale.md#add-a-node guide.md#notes",
		"rotate certificate":     "security.md#rotating security.md#logs",
		"point-in-time":          "guide.md#rewind troubleshooting.md#late",
		"connect":                "guide.md#connect troubleshooting.md#connection-refused",
		"--etcd-listen":          "reference/limits.md#flags reference/limits.md#ports",
		"rewind":                 "guide.md#rewind",
		"dial tcp a:1: refused":  "troubleshooting.md#connection-refused",
		"_quo":                   "troubleshooting.md#link_quota",
		"refus":                  "troubleshooting.md#connection-refused",
		"quota for the elephant": "",
	} {
		var links []string
		a := m.Find(query)
		for _, s := range slices.Concat(a.Best, a.Further) {
			links = append(links, strings.TrimPrefix(s.Link, root))
		}
		if got := strings.Join(links, " "); got != want {
			t.Errorf("%q finds %s, want %s", query, got, want)
		}
	}
}

// The pages change, so this test names only the pages that would be right.
func TestQuestionsLeadToTheirPage(t *testing.T) {
	m := Embedded()
	for query, pages := range map[string]string{
		"point-in-time":      "disasters.md",
		"migrate":            "migrate-from-etcd.md migrate-offline.md",
		"connection refused": "troubleshooting.md",
		"quota":              "tenants.md",
		"rotate certificate": "security.md",
		"add a node":         "scale.md",
		"connect":            "tutorial.md tenants.md",
		"rolling upgrade":    "upgrading.md",
		"exit codes":         "reference/interfaces.md",
	} {
		page := "nothing"
		if best := m.Find(query).Best; len(best) > 0 {
			page, _, _ = strings.Cut(strings.TrimPrefix(best[0].Link, root), "#")
		}
		if !slices.Contains(strings.Fields(pages), page) {
			t.Errorf("%q leads to %s, want %s", query, page, pages)
		}
	}
}

func TestLongSectionListsItsParts(t *testing.T) {
	page := splitPage("docs/a.md", "# A\nLead.\n## B\n"+strings.Repeat("Text.\n", maxLines)+"### C\nEnd.\n")
	if got, want := page[0].Brief(), "# A\nLead.\n\nIts sections:\n  docs/a.md#b"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
