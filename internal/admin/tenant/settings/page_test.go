package settings

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
)

func TestReferenceOfSettings(t *testing.T) {
	var page strings.Builder
	v := fiveNodes()
	v.Topology.Nodes[0].BornUpgraded = true // the defaults are those of a new cluster
	section := func(intro string, g *catalog.Group) {
		page.WriteString(intro + "\n\n| setting | default | meaning |\n|---|---|---|\n")
		for _, s := range ScopeOf(g).All() {
			fmt.Fprintf(&page, "| `%s` | `%s` | %s |\n", s.Name, s.Show(v, g), s.meaning)
		}
	}
	page.WriteString(
		"# Settings\n\nUnlike the [flags of a node](flags.md), settings are stored in the cluster, and change without a restart.\n" +
			"They can also be [declared in a file](apply.md).\n",
	)
	section(
		"\n## The cluster\n\nChange one with `flotilla cluster set SETTING VALUE`. `replication` begins as the `--replication` of the first start.\n"+
			"While `compaction` is `unset`, each keyspace follows the flags of the node that leads it.",
		&v.Groups[0],
	)
	section("\n## A keyspace\n\nChange one with `flotilla keyspace set NAME SETTING VALUE`. The value `default` follows the cluster,\n"+
		"or the [flag](flags.md) of each node where the cluster has no such setting.",
		&v.Groups[1])
	testenv.GeneratedPage(t, "docs/reference/settings.md", page.String())
}
