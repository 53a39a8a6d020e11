package steward

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
)

// settingMeanings has what the reference page says of each setting. The rest of its row comes from
// the tables of settings and levels.
var settingMeanings = map[string]string{
	"replication": fmt.Sprintf("the [voters](placement.md#settings) of a group, 1 to %d", maxReplication),
	"leader-zones": fmt.Sprintf("up to %d [zones](placement.md#zones) whose nodes are to lead, with commas between them",
		catalog.MaxLeaderZones),
	"replace-after": fmt.Sprintf(
		"how long a node may be down before its replicas are [rebuilt elsewhere](placement.md#dead-nodes): "+
			"whole seconds from `%v` to `%.0fd`, or `off`",
		minReplaceAfter,
		maxReplaceAfter.Hours()/24,
	),
	"remove-after": "how long a dead member may hold nothing before it is [removed](placement.md#removing-dead-members), " +
		"with the same values as `replace-after`",
	"maintenance": fmt.Sprintf("the ids of up to %d nodes that are [not replaced](placement.md#stopping-nodes), however long they are down",
		maxMaintenance),
	"balance": "`load` to [even out work and size](placement.md#load-and-size) too, or `count` for the number of replicas alone",
	"detours": "`on` lets a third node [bridge a broken path](failures.md#a-broken-path), and `off` forbids that",
	"read-replicas": fmt.Sprintf("replicas that [serve reads and watches](placement.md#read-replicas) and never vote, 0 to %d",
		maxReadReplicas),
	"audit-writes": "`on` puts the keyspace's writes into the [audit log](access.md#the-audit-log)",
	"compaction":   "the [history to keep](keyspaces.md#automatic-compaction): a duration such as `1h`, a number such as `10000 revisions`, or `off` to keep all",
}

func TestReferenceOfSettings(t *testing.T) {
	var page strings.Builder
	v := fiveNodes()
	v.Topology.Nodes[0].BornUpgraded = true // the defaults are those of a new cluster
	section := func(intro string, table map[string]setting, g *catalog.Group) {
		page.WriteString(
			intro +
				"\n\n| setting | default | meaning | [upgrade level](../upgrading.md#upgrade-levels) |\n|---|---|---|--:|\n",
		)
		for _, name := range slices.Sorted(maps.Keys(table)) {
			if settingMeanings[name] == "" {
				t.Errorf("settingMeanings lacks %s", name)
			}
			needs, _ := level.OfSetting(name)
			fmt.Fprintf(&page, "| `%s` | `%s` | %s | %d |\n",
				name, table[name].show(v, g), settingMeanings[name], needs)
		}
	}
	page.WriteString(
		"# Settings\n\nUnlike the [flags of a node](flags.md), settings are stored in the cluster, and change without a restart.\n" +
			"They can also be [declared in a file](apply.md).\n",
	)
	section(
		"\n## The cluster\n\nChange one with `flotilla cluster set SETTING VALUE`. `replication` begins as the `--replication` of the first start.\n"+
			"While `compaction` is `unset`, each keyspace follows the flags of the node that leads it.",
		clusterSettings,
		&v.Groups[0],
	)
	section("\n## A keyspace\n\nChange one with `flotilla keyspace set NAME SETTING VALUE`. The value `default` follows the cluster.",
		keyspaceSettings, &v.Groups[1])
	testenv.GeneratedPage(t, "docs/reference/settings.md", page.String())
}
