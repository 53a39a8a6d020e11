package keyspaces

import (
	"fmt"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/phrase"
)

const (
	// labelledHolders is how many keyspaces get a series of their own in the metric
	// keyspace_memory_bytes. Those that hold the most memory are chosen.
	labelledHolders = 10
	// noKeyspace is the name under which reports show the memory that belongs to no keyspace, such
	// as that of operators' connections and of logins. No keyspace can have this name.
	noKeyspace = "(no keyspace)"
)

// memoryReport says how much of this node's memory each keyspace holds, and which keyspaces are
// being refused memory. Both the metrics and the findings are made from it.
//
// The node has one budget for the memory of connections, watches and requests. Each keyspace
// reserves from it through an account, and may use only a share. Memory that belongs to no keyspace
// is reported under group 0. nodeFull says that the node's whole budget is used up, and atShare
// names the keyspaces that have used up their own share.
type memoryReport struct {
	used     map[flotilla.GroupID]int64 // the bytes of the budget that each keyspace holds
	nodeFull bool
	atShare  []string
	// The node keeps the deadlines of leases in a queue of limited size. leaseBytes is the memory
	// that this queue uses. overflow counts each keyspace's leases that did not fit into it, and
	// that may therefore expire late.
	leaseBytes int64
	overflow   map[flotilla.GroupID]int64
}

func (n *Node) memoryReport() memoryReport {
	r := memoryReport{used: map[flotilla.GroupID]int64{}, overflow: map[flotilla.GroupID]int64{}}
	for id, tenant := range n.tenants.byGroup.Range {
		g := id.(flotilla.GroupID)
		account := tenant.(*Tenant).Memory
		bytes, overflow := n.leases.usage(g)
		// A group without a name is no keyspace, or has been deleted. Count it under group 0.
		if n.nameOf(g) == "" {
			g = 0
		}

		r.leaseBytes += bytes
		if overflow > 0 {
			r.overflow[g] += overflow
		}
		if used := account.Used(); used > 0 {
			r.used[g] += used
		}

		switch account.Shortage() {
		case budget.NodeFull:
			r.nodeFull = true
		case budget.ShareFull:
			r.atShare = append(r.atShare, n.holderName(g))
		}
	}
	return r
}

// holderName returns the name under which reports show the memory of group g.
func (n *Node) holderName(g flotilla.GroupID) string {
	if g == 0 {
		return noKeyspace
	} else if name := n.nameOf(g); name != "" {
		return name
	}
	return fmt.Sprint("group ", g) // it was deleted a moment ago
}

// nameLargest returns a comma-separated list of the namedLargest keyspaces with the largest
// amounts. Each item is printed with format, which gets two arguments: the keyspace's name, and its
// amount divided by unit.
func (n *Node) nameLargest(amounts map[flotilla.GroupID]int64, format string, unit float64) string {
	var list []string
	for _, g := range largest(amounts, namedLargest) {
		list = append(list, fmt.Sprintf(format, n.holderName(g), float64(amounts[g])/unit))
	}
	return strings.Join(list, ", ")
}

// memoryFindings returns the node's problems with memory, for the status. It returns none while the
// node is still starting, and has no host yet.
func (n *Node) memoryFindings() (list []protocol.Finding) {
	if !n.hasHost.Load() {
		return nil
	}
	r, self := n.memoryReport(), n.host.NodeID()
	report := func(kind *findings.Kind, text phrase.Phrase, next phrase.Step) {
		list = append(list, emit.OnNode(self, kind, text, next))
	}
	remedy := phrase.Next("free_memory", "have them close watches and connections, or use other nodes; or raise --memory")
	if r.nodeFull {
		report(
			findings.MemoryFull,
			phrase.Of("the memory budget of node %d (%d MiB) is full; the largest consumers are %s",
				self, n.tenants.budget.Limit()>>20, n.nameLargest(r.used, "%s with %.1f MiB", 1<<20)),
			remedy,
		)
	} else if r.atShare != nil {
		report(
			findings.MemoryShare,
			phrase.Of("the clients of %s have used up their share of the memory budget of node %d",
				phrase.Keyspaces(r.atShare), self),
			remedy,
		)
	}

	if len(r.overflow) > 0 {
		report(
			findings.LeasesOverflow,
			phrase.Of("node %d has more leases than it can time in memory, so these may expire late: %s",
				// Each item reads like "1200 of orders": the number of leases, then the name.
				self, n.nameLargest(r.overflow, "%.0[2]f of %[1]s", 1)),
			phrase.Next("revoke_leases", "look for a client that leaks leases, and revoke them; or raise --memory"),
		)
	}
	return list
}

// Collector returns a collector for the metrics about the node's memory budget, the memory of its
// leases, the limit on users, and the time for which writes were paused.
func (n *Node) Collector() prometheus.Collector { return memoryCollector{n} }

type memoryCollector struct{ node *Node }

// Describe implements prometheus.Collector.
func (c memoryCollector) Describe(ch chan<- *prometheus.Desc) {
	// Describe the metrics of a made-up report. It needs one keyspace, because the labelled metrics
	// would otherwise be missing.
	example := memoryReport{used: map[flotilla.GroupID]int64{0: 1}, overflow: map[flotilla.GroupID]int64{0: 1}}
	c.sendMetrics(example, func(m prometheus.Metric) { ch <- m.Desc() })
}

// Collect implements prometheus.Collector.
func (c memoryCollector) Collect(ch chan<- prometheus.Metric) {
	r := c.node.memoryReport()
	if len(r.used) == 0 {
		r.used[0] = 0 // so that an idle node has the metric too
	}
	c.sendMetrics(r, func(m prometheus.Metric) { ch <- m })
}

// sendMetrics calls send with every metric, taking the values from r and from the node.
func (c memoryCollector) sendMetrics(r memoryReport, send func(prometheus.Metric)) {
	gauge := func(name, help string, value int64, keyspace ...string) {
		labels := []string{}
		if len(keyspace) > 0 {
			labels = append(labels, "keyspace")
		}
		d := prometheus.NewDesc("flotilla_"+name, help, labels, nil)
		send(prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(value), keyspace...))
	}
	var full, overflow int64
	if r.nodeFull {
		full = 1
	}

	for _, leases := range r.overflow {
		overflow += leases
	}
	all := c.node.tenants.budget
	send(c.node.userLimit().Metric())
	gauge("memory_budget_bytes", "The memory that connections, watches and requests may hold.", all.Limit())
	gauge("memory_budget_used_bytes", "The part of the memory budget that is in use.", all.Used())
	gauge("memory_budget_full", "1 while some keyspace is refused memory because others hold it.", full)
	gauge("leases_memory_bytes", "The memory of the deadlines of leases.", r.leaseBytes)
	gauge("leases_overflow", "Leases whose deadlines do not fit in memory, and that may expire late.", overflow)
	for _, g := range largest(r.overflow, labelledHolders) {
		gauge("keyspace_leases_overflow", "Leases whose deadlines do not fit in memory, for the ten keyspaces that have most of them. Only while one has any.",
			r.overflow[g], c.node.holderName(g))
	}
	paused := prometheus.NewDesc("flotilla_write_pause_seconds_total",
		"Time for which keyspaces have held writes back because their files did not keep up. The log names them and the cause.",
		nil, nil)
	send(prometheus.MustNewConstMetric(paused, prometheus.CounterValue, c.node.store.Paused().Seconds()))
	for _, g := range largest(r.used, labelledHolders) {
		gauge("keyspace_memory_bytes", "How much of the memory budget one of the ten largest consumers uses. '(no keyspace)' is operators' connections and logins.",
			r.used[g], c.node.holderName(g))
	}
}
