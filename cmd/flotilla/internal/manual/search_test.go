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

		"reference/guarantees.md": "# Guarantees\n## Quota\nIt holds.\n## Leases\nNone ends early.\n",
	} {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}

	m := newManual(files)
	for query, want := range map[string]string{
		"quota":                  "guide.md#change-the-quota troubleshooting.md#link_quota reference/limits.md#quota reference/guarantees.md#quota",
		"lease":                  "reference/guarantees.md#leases guide.md#notes",
		"How do I add nodes?":    "scale.md#add-a-node scale.md#remove-a-node guide.md#notes",
		"rotate certificate":     "security.md#rotating security.md#logs",
		"point-in-time":          "guide.md#rewind troubleshooting.md#late",
		"connect":                "guide.md#connect troubleshooting.md#connection-refused",
		"--etcd-listen":          "reference/limits.md#flags reference/limits.md#ports",
		"rewind":                 "guide.md#rewind",
		"dial tcp a:1: refused":  "troubleshooting.md#connection-refused",
		"_quo":                   "troubleshooting.md#link_quota",
		"refus":                  "troubleshooting.md#connection-refused",
		"quota for the elephant": "",

		"Where would we rewind our elephant?": "guide.md#rewind",
		"What is an elephant?":                "",
		"Does a lease end early?":             "reference/guarantees.md#leases",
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

		"How do I reboot a node for patches?": "scale.md",
		"reboot":                              "scale.md",
		"fsync latency":                       "troubleshooting.md",
		"wire format":                         "reference/internals.md",
		"Which ports do I need to open in the firewall?":     "install.md reference/node.md",
		"How long are S3 backups kept?":                      "backup.md reference/backup.md",
		"How do I throttle a busy tenant?":                   "troubleshooting.md",
		"How do I get debug logging without a restart?":      "troubleshooting.md",
		"How do I shut down the whole cluster?":              "scale.md",
		"How can I change the IP address of a node?":         "scale.md",
		"How do I move the data to a larger disk?":           "scale.md",
		"Does a change of the configuration need a restart?": "reference/node.md",
		"Where are the logs?":                                "troubleshooting.md",
		"Can I log as JSON?":                                 "reference/flags.md reference/node.md",
		"Can I rename a keyspace?":                           "tenants.md",
		"How do I delete a tenant?":                          "tenants.md",
		"How do I bring back deleted keys?":                  "disasters.md",
		"Do I have to run defrag?":                           "tenants.md concepts.md troubleshooting.md",
		"What is the default quota?":                         "tenants.md reference/keyspaces.md",
		"How much memory does a node need?":                  "reference/sizing.md",
		"When do certificates expire?":                       "security.md troubleshooting.md",
		"We have lost the CA key, what now?":                 "security.md",
		"How do I add a SAN to a certificate?":               "security.md",
		"How do I reset a lost root password?":               "security.md reference/access.md",
		"Is the data encrypted at rest?":                     "security.md",
		"How do I turn on the audit log?":                    "security.md reference/access.md",
		"How do I set up Grafana?":                           "install.md",
		"Which health check should the load balancer use?":   "install.md reference/node.md reference/keyspaces.md",
		"How do I move a leader?":                            "reference/placement.md",
		"Do the nodes need NTP?":                             "install.md",
		"How do I downgrade?":                                "upgrading.md",
		"How do I stop the backup?":                          "backup.md reference/backup.md reference/commands.md",
		"How do I rotate the S3 credentials?":                "backup.md",
		"How do I check that the backup works?":              "backup.md",
		"How do I clone a keyspace?":                         "tenants.md backup.md",
		"How do I move a tenant to another cluster?":         "standby.md",
		"What happens when the disk is full?":                "reference/failures.md troubleshooting.md",
		"Can a cluster span regions?":                        "regions.md",
		"How do I give somebody read-only access?":           "security.md reference/access.md",
		"How do I report a bug?":                             "troubleshooting.md reference/diagnostics.md",
		"How do I replace a failed disk?":                    "scale.md troubleshooting.md",
		"How do I add a fourth node?":                        "scale.md",
		"My node will not start":                             "troubleshooting.md",
		"noisy neighbour":                                    "troubleshooting.md tenants.md",
		"How do I revoke a certificate?":                     "security.md",
	} {
		link := "nothing"
		if best := m.Find(query).Best; len(best) > 0 {
			link = strings.TrimPrefix(best[0].Link, root)
		}
		if page, _, _ := strings.Cut(link, "#"); !slices.Contains(strings.Fields(pages), page) {
			t.Errorf("%q leads to %s, want %s", query, link, pages)
		}
	}
}

func TestLongSectionListsItsParts(t *testing.T) {
	page := splitPage("docs/a.md", "# A\nLead.\n## B\n"+strings.Repeat("Text.\n", maxLines)+"### C\nEnd.\n")
	if got, want := page[0].Brief(), "# A\nLead.\n\nIts sections:\n  docs/a.md#b"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestWordsOfTheGlossaryAreExplained(t *testing.T) {
	m := Embedded()
	for term, want := range map[string]string{
		"standing":  "reference/set-aside.md#see-what-is-kept",
		"set aside": "reference/set-aside.md",
		"seal":      "troubleshooting.md#keyspace_sealed",
		"detour":    "reference/failures.md#a-broken-path",
		"life":      "reference/backup.md#timelines",
		"drill":     "reference/properties.md#standbys",
		"sorting":   "reference/backup.md#cost",
		"standby":   "standby.md",
	} {
		if !strings.Contains(m.follow(glossary).Text, term) {
			t.Errorf("the glossary lacks %q", term)
		}
		if best := m.Find(term).Best; len(best) == 0 || best[0] != m.follow(root+want) {
			t.Errorf("%q does not lead to %s", term, want)
		}
	}

	for _, row := range glossaryRow.FindAllStringSubmatch(m.follow(glossary).Text, -1) {
		for term := range strings.SplitSeq(row[1], ", ") {
			if best := m.Find(term).Best; len(best) == 0 {
				t.Errorf("%q is not explained", term)
			}
		}
	}
}

func TestKeywordsLeadToTheirSection(t *testing.T) {
	for query, want := range map[string]string{
		"exactly once": "reference/failures.md#writes-whose-leader-is-lost",
		"move leader":  "reference/placement.md#move-a-leader",
	} {
		if best := Embedded().Find(query).Best; len(best) == 0 || best[0].Link != root+want {
			t.Errorf("%q does not lead to %s", query, want)
		}
	}
}

// These queries differ only in words that look like fillers, or in what kind of key they mean.
func TestSimilarQuestionsAreToldApart(t *testing.T) {
	const (
		audit   = "security.md#keep-an-audit-log"
		history = "reference/history.md#history-and-undo"
		undo    = "disasters.md#undo-some-keys"
		rekey   = "renewal.md#replace-a-private-key"
	)
	m := Embedded()
	for query, want := range map[string]string{
		"who changed a key":               audit,
		"Who changed this key?":           audit,
		"who deleted my keys":             audit,
		"who wrote a key":                 audit,
		"When was a key changed?":         undo,
		"history of a key":                history,
		"undo a change of a key":          undo,
		"Who changed the quota?":          audit,
		"How do I change the quota?":      "tenants.md#change-the-quota",
		"How do I replace a private key?": rekey,
		"docs/renewal.md#change-a-key":    rekey,
	} {
		link := "nothing"
		if best := m.Find(query).Best; len(best) > 0 {
			link = strings.TrimPrefix(best[0].Link, root)
		}
		if link != want {
			t.Errorf("%q leads to %s, want %s", query, link, want)
		}
	}
}
