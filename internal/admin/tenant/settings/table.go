package settings

import (
	"fmt"

	"flotilla/catalog"
)

// hintOfPlacement is the Hint of the settings that move replicas or leaders.
const hintOfPlacement = "'status' shows what moves"

// table has all settings, sorted by name. CONTRIBUTING.md says how to add one.
var table = []*Setting{
	{
		Name:     "audit-writes",
		Scope:    Keyspace,
		meaning:  "`on` puts the keyspace's writes into the [audit log](access.md#the-audit-log)",
		examples: []string{"on"},
		value:    boolValue("audit-writes", wordOff, wordOn, func(w *catalog.GroupSettings) *bool { return &w.AuditWrites }),
	},
	{
		Name:  "balance",
		Scope: Cluster,
		Hint:  hintOfPlacement,
		meaning: "`load` to [even out work and size](placement.md#load-and-size) too, " +
			"or `count` for the number of replicas alone",
		examples: []string{"count"},
		value:    boolValue("balance", "load", "count", func(w *catalog.GroupSettings) *bool { return &w.CountOnly }),
	},
	{
		Name:  "compaction",
		Scope: Anywhere,
		Hint:  "'keyspace show' says what history is kept",
		meaning: "the [history to keep](keyspaces.md#automatic-compaction): a duration such as `1h`, " +
			"a number such as `10000 revisions`, or `off` to keep all",
		examples: []string{"1h", "10000 revisions"},
		value:    conversion{showCompaction, setCompaction},
	},
	{
		Name:     "detours",
		Scope:    Cluster,
		Hint:     hintOfPlacement,
		meaning:  "`on` lets a third node [bridge a broken path](failures.md#a-broken-path), and `off` forbids that",
		examples: []string{"off"},
		value:    boolValue("detours", wordOn, wordOff, func(w *catalog.GroupSettings) *bool { return &w.NoDetours }),
	},
	{
		Name:  "leader-zones",
		Scope: Anywhere,
		Hint:  hintOfPlacement,
		meaning: fmt.Sprintf("up to %d [zones](placement.md#zones) whose nodes are to lead, with commas between them",
			catalog.MaxLeaderZones),
		examples: []string{"z1,z2"},
		value:    conversion{showLeaderZones, setLeaderZones},
	},
	{
		Name:  "maintenance",
		Scope: Cluster,
		Hint:  hintOfPlacement,
		meaning: fmt.Sprintf("the ids of up to %d nodes that are [not replaced](placement.md#stopping-nodes), "+
			"however long they are down", maxMaintenance),
		examples: []string{"2,4"},
		value:    conversion{showMaintenance, setMaintenance},
	},
	{
		Name:  RequestBytes,
		Scope: Keyspace,
		Limit: &requestBytesLimit,
		meaning: "the size of the largest request, " + requestBytesLimit.rangeInPage() +
			", in place of `--etcd-max-request-bytes`",
		examples: []string{"3MiB"},
		value:    requestBytesLimit.conversion(RequestBytes),
	},
	{
		Name:     TxnOps,
		Scope:    Keyspace,
		Limit:    &txnOpsLimit,
		meaning:  "the most operations in a transaction, " + txnOpsLimit.rangeInPage() + ", in place of `--etcd-max-txn-ops`",
		examples: []string{"1024"},
		value:    txnOpsLimit.conversion(TxnOps),
	},
	{
		Name:  "read-replicas",
		Scope: Keyspace,
		Hint:  hintOfPlacement,
		meaning: fmt.Sprintf("replicas that [serve reads and watches](placement.md#read-replicas) and never vote, 0 to %d",
			maxReadReplicas),
		examples: []string{"1"},
		value:    conversion{showReadReplicas, setReadReplicas},
	},
	{
		Name:  "remove-after",
		Scope: Cluster,
		Hint:  hintOfPlacement,
		meaning: "how long a dead member may hold nothing before it is [removed](placement.md#removing-dead-members), " +
			"with the same values as `replace-after`",
		examples: []string{"1h"},
		value:    conversion{showRemoveAfter, setRemoveAfter},
	},
	{
		Name:  "replace-after",
		Scope: Cluster,
		Hint:  hintOfPlacement,
		meaning: fmt.Sprintf("how long a node may be down before its replicas are [rebuilt elsewhere](placement.md#dead-nodes): "+
			"whole seconds from `%v` to `%.0fd`, or `off`", minReplaceAfter, maxReplaceAfter.Hours()/24),
		examples: []string{"1h"},
		value:    conversion{showReplaceAfter, setReplaceAfter},
	},
	{
		Name:     "replication",
		Scope:    Anywhere,
		Hint:     hintOfPlacement,
		meaning:  fmt.Sprintf("the [voters](placement.md#settings) of a group, 1 to %d", maxReplication),
		examples: []string{"5"},
		value:    conversion{showReplication, setReplication},
	},
	{
		Name:  WriteRate,
		Scope: Anywhere,
		Hint:  "'keyspace show' says whether writes wait",
		Limit: &writeRateLimit,
		meaning: "the bytes a second that the clients of one keyspace may write, at all nodes together: " +
			writeRateLimit.rangeInPage() + ", or `off`",
		examples: []string{"1MiB/s"},
		value:    writeRateLimit.conversion(WriteRate),
	},
}
