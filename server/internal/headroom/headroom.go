// Package headroom reports the fixed limits that can be used up over time. Once 80% of a limit is
// used, the status has the finding limit_near, which names the limit and the next step. The metric
// flotilla_limit_used_ratio shows the use of every limit.
//
// A limit that a setting can raise, such as a quota or the memory, has a finding of its own. To add
// a fixed one, add it to OfCluster.
package headroom

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/state"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/phrase"
)

// nearPercent is the percentage of a limit at which the finding limit_near appears.
const nearPercent = 80

// Limit is one fixed limit and its use.
type Limit struct {
	// label is the value of the metric's label "limit".
	label string
	catalog.Fill
	// what describes the limit in the text of a finding. next is the advice on how to free some
	// of it.
	what phrase.Phrase
	next phrase.Step
}

// count returns a limit on a number of things.
func count(label string, f catalog.Fill, things phrase.Phrase, next phrase.Step) Limit {
	return Limit{label, f, phrase.Of("%d %s", f.Limit, things), next}
}

// size returns a limit on the bytes that things take.
func size(label string, f catalog.Fill, things phrase.Phrase, next phrase.Step) Limit {
	return Limit{label, f, phrase.Of("%d MiB for %s", f.Limit>>20, things), next}
}

// OfCluster returns the cluster-wide limits, each with its use according to v, a view of the
// catalog. The list has the same limits for every view. Each entry gives the metric's label, the
// use and the maximum (a catalog.Fill), the words that name the limit in a finding, and the advice
// on how to free some of it. phrase.Next makes such advice from an identifier and a text.
func OfCluster(v *catalog.View, now time.Time) []Limit {
	const removeExpired = "remove those whose certificates have expired: `flotilla cert revoked`, then `flotilla cert unrevoke`"
	const newCluster = "only a restore into a new cluster frees them"
	u := v.Usage(now)
	unrevoke := phrase.Next("unrevoke", removeExpired)
	freeGroups := phrase.Next("delete_groups",
		"delete keyspaces or groups, or move tenants to another cluster; a restore needs a free one")

	nodes := catalog.Fill{Limit: steward.MaxNodes}
	for _, n := range v.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			nodes.Used++
		}
	}

	// The limit on CAs applies to each keyspace, so report the keyspace that trusts the most.
	cas := catalog.Fill{Limit: catalog.MaxAuthorities}
	trusting := ""
	for g := range v.Live() {
		if n := len(g.Access.Authorities); n > cas.Used {
			cas.Used, trusting = n, g.Name
		}
	}

	return []Limit{
		count("revocations", u.Revocations, phrase.Words("revocations and bindings of CAs"), unrevoke),
		size("revoked_names", u.RevokedNames, phrase.Words("the revocations of keyspaces"), unrevoke),
		count("groups", u.Groups, phrase.Words("keyspaces and other groups"), freeGroups),
		count("nodes", nodes, phrase.Words("nodes"),
			phrase.Next("remove_nodes", "remove those that are not needed with `flotilla member remove`; a replacement needs a free slot, or the id of the old node")),
		count("node_ids", u.NodeIDs, phrase.Words("node ids, which removed nodes keep"),
			phrase.Next("reuse_ids", "give a new machine the id of the one that it replaces; "+newCluster)),
		count("lost_nodes", u.GoneNodes, phrase.Words("nodes that recoveries can shut out"),
			phrase.Next("new_cluster", newCluster)),
		size("trusted_cas", u.Trust, phrase.Words("the CAs that all keyspaces trust"),
			phrase.Next("distrust", "drop those that are no longer used with `flotilla keyspace distrust`")),
		count("keyspace_cas", cas, phrase.Of("CAs that keyspace %s can trust", trusting),
			phrase.Next("distrust_in_keyspace", "drop those that are no longer used with `flotilla keyspace distrust {keyspace}`").
				For(trusting)),
		count("join_tokens", u.Tokens, phrase.Words("join tokens"),
			phrase.Next("stop_asking", "stop what asks for them; each expires after ten minutes")),
		count("missing", u.Missing, phrase.Words("records of what restores have not brought back"),
			phrase.Next("follow_others", "follow the findings protection_missing")),
	}
}

// OfUsers returns the limit on the size of a keyspace's users and roles. bytes is their
// present size.
func OfUsers(keyspace string, bytes int64) Limit {
	return size(
		"keyspace_users",
		catalog.Fill{Used: int(bytes), Limit: state.MaxAuth},
		phrase.Of("the users and roles of keyspace %s", keyspace),
		phrase.Next("delete_users", "have the tenant delete users, roles or permissions that it no longer needs"),
	)
}

// Findings returns a finding for each limit that is nearly used up. Its text names no node. So all
// nodes report the same finding, and it appears only once when their reports are merged.
func Findings(limits ...Limit) (list []protocol.Finding) {
	for _, l := range limits {
		if percent := 100 * int64(l.Used) / int64(l.Limit); percent >= nearPercent {
			list = append(list, emit.Finding(
				findings.LimitNear,
				phrase.Of("%d%% of a fixed limit is used: %s", percent, l.what),
				l.next,
			))
		}
	}
	return list
}

// Metric returns the sample of flotilla_limit_used_ratio for l. The label "limit" is a constant
// label, not a variable one. That allows different collectors in one Prometheus registry to report
// different limits under the same metric name.
func (l Limit) Metric() prometheus.Metric {
	const help = "The part of a fixed limit that is used. For a limit of each keyspace, the part that the fullest keyspace uses."
	d := prometheus.NewDesc("flotilla_limit_used_ratio", help, nil, prometheus.Labels{"limit": l.label})
	return prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(l.Used)/float64(l.Limit))
}
