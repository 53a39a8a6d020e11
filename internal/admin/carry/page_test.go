package carry_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"flotilla/internal/format/property"
	"flotilla/internal/testutil/testenv"
)

const pageIntro = `# What a recovery keeps

A tenant and a cluster are more than their keys. These tables say what each [way back](recovery.md) does to the rest. A command names in its
output what it drops.

| column | command |
|---|---|
| in place | 'cluster recover', if a survivor has the newest state |
| from backup | 'cluster recover', if the backup has it |
| over live | 'keyspace restore' of a keyspace that exists |
| free name | 'keyspace restore' of one that does not |
| copy | 'keyspace copy', 'keyspace import' and 'keyspace restore --as' |
| cluster | 'cluster restore' and 'flotilla.Restore' |

*Kept* is as in the running cluster, and *saved* as in the state that is restored or copied. *Newest* is kept if the keyspace exists, and
otherwise saved. *Adjusted* is explained below the table.

The revision [rises](recovery.md#revisions-after-a-restore), except in a copy and in a keyspace that follows a source. The cluster id that etcd
clients see changes whenever a keyspace is restored on its own.
`

const pageStandbys = `
## Standbys

A keyspace that [follows a source](follow.md) keeps the source's revisions, and takes no writes of its own while it keeps its link.

- After 'cluster recover', the link stays. A keyspace that was switching counts as diverged, and its source stays fenced, because the lost
  replicas may have taken writes.
- A restore over a keyspace that follows is refused. After the keyspace's switch, a restore keeps the link.
  Only its replicas know of that link. Without their quorum, the restore may go ahead without the link, and warns of that.
- Under a free name and in a copy, the link is dropped, and **the keyspace takes writes**.
- After 'cluster restore', the keyspace goes on following, and its link is *inherited*. The restore may be a drill, so forwarding is off,
  and the link **fences nothing**: a planned switch is refused, and 'keyspace switch --source-lost' leaves the source writable.
  A keyspace that was switching counts as diverged, and one that had switched loses its link.
- To rehearse a failover in a drill, cut the restored cluster off from the source, and switch with '--source-lost --ignore-writers'.
  'apply' refuses a file that has 'standby' there.
- At the real standby, apply the declaration again, with '--not-a-drill'. That adopts the inherited links, so that they fence again.
  It also works after a failover of the restored cluster, until 'keyspace finish'. A lost source needs the addresses that the links have.
  Without a declaration, run 'keyspace set-aside' and then 'keyspace follow'.

A source that a switch has fenced stays fenced when it is restored, even to an earlier moment. If the keyspace was deleted or no replica
that has the fence answers, only a fence in the saved state comes back. Only 'keyspace copy' leaves the fence behind.

## What is missing

What a restore should bring back and cannot is the finding ['protection_missing'](../troubleshooting.md#protection_missing).
For a setting, the finding ends when you give it any
value with 'keyspace set'. For the rest:

| property | to get it back | to do without |
|---|---|---|
`

func TestReferenceOfProperties(t *testing.T) {
	code := strings.NewReplacer("'s ", "'s ", "'s\n", "'s\n", "'", "`")
	testenv.GeneratedPage(t, "docs/reference/properties.md",
		code.Replace(pageIntro)+section("A tenant", property.Tenant)+
			section("The cluster", property.Cluster)+code.Replace(pageStandbys)+remedies())
}

// section lists the properties that an operator has chosen, with one row for all that have the same
// rules, and then their remarks.
func section(title string, table property.Table) string {
	words := map[property.Rule]string{
		property.Live:     "kept",
		property.Saved:    "saved",
		property.Newest:   "newest",
		property.Dropped:  "**dropped**",
		property.Adjusted: "adjusted",
		property.Own:      "new",
	}
	var rows []property.Table
	var text, remarks strings.Builder
	for _, p := range table {
		if p.Bookkeeping {
			continue
		}
		i := slices.IndexFunc(rows, func(row property.Table) bool { return row[0].Rules == p.Rules })
		if i >= 0 {
			rows[i] = append(rows[i], p)
		} else {
			rows = append(rows, property.Table{p})
		}
		if p.Remark != "" {
			fmt.Fprintf(&remarks, "- *%s:* %s.\n", p.Name, p.Remark)
		}
	}

	fmt.Fprintf(&text, "\n## %s\n\n| property | in place | from backup | over live | free name | copy | cluster |\n|---|---|---|---|---|---|---|\n",
		title)
	for _, row := range rows {
		fmt.Fprintf(&text, "| %s |", row.Names())
		for _, rule := range row[0].Rules {
			fmt.Fprintf(&text, " %s |", words[rule])
		}
		text.WriteString("\n")
	}
	return text.String() + "\n" + remarks.String()
}

// remedies lists the commands that end the finding of each property other than a setting.
func remedies() string {
	var text strings.Builder
	for _, p := range slices.Concat(property.Tenant, property.Cluster) {
		if p.Back != "" && !strings.HasPrefix(p.Back, "`flotilla keyspace set ") {
			fmt.Fprintf(&text, "| %s | %s | %s |\n", p.Name, p.Back, p.Dismiss)
		}
	}
	return text.String()
}
