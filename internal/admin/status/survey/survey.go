// Package survey merges the reports of nodes into one view of their cluster, and evaluates its
// health. A report is the status that one node gives of itself. Reports and the view have the same
// type, protocol.Status. The command line, /v1/status and the status page only display the view.
// The package does no I/O and reads no clock.
//
// The same reports give the same view, whichever node merges them. The exceptions are the fields
// that protocol.Status defines as those of the answering node, which is the node that the client
// has asked.
package survey

import (
	"cmp"
	"maps"
	"slices"
	"sort"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/selection"
	"flotilla/raft/wire"
)

// merger holds the input of Merge, and the view as it grows. The lists of groups and nodes are
// copied from the report with the newest catalog. Each entry is then completed from the other
// reports.
type merger struct {
	// catalog is that of the answering node, or empty.
	catalog *catalog.View
	// answering is the report of the node that the client has asked. reports has all reports by
	// node, including that one.
	answering *protocol.Status
	reports   map[wire.NodeID]*protocol.Status
	reporters []wire.NodeID // the keys of reports, sorted
	// failures has an error for each node that was asked and gave no report.
	failures map[wire.NodeID]error
	// up has the nodes that have reported, or that some reporter is connected to.
	up   map[wire.NodeID]bool
	view *protocol.Status
	// fenced has the keyspaces that refuse writes because another keyspace has taken over from
	// them.
	fenced []advice.Keyspace
}

// Merge returns the view of the cluster. own is the report of the answering node, others are the
// reports of other nodes, and failures has an error for each node that was asked and gave none. The
// groups in each report must be sorted by id. The reports are not changed.
//
// A report with the verdict "partial" has only some groups. If own is such a one, the view has that
// verdict too, and neither findings nor a summary.
//
// known is the catalog of the answering node. If it declares the cluster a standby, the findings
// advise commands that the declaration does not undo.
func Merge(
	known *catalog.View,
	own *protocol.Status,
	others []*protocol.Status,
	failures map[wire.NodeID]error,
) *protocol.Status {
	m := merger{
		catalog:   known,
		answering: own,
		reports:   map[wire.NodeID]*protocol.Status{own.Node: own},
		failures:  failures,
		up:        map[wire.NodeID]bool{},
		view: &protocol.Status{
			Cluster:   own.Cluster,
			ClusterID: own.ClusterID,
			Epoch:     own.Epoch,
			Node:      own.Node,
			Transfers: own.Transfers,
		},
	}
	newest := own // the report with the newest catalog, which is group 0's state
	for _, r := range others {
		m.reports[r.Node] = r
		if groupIn(r, wire.MetadataGroup).Applied > groupIn(newest, wire.MetadataGroup).Applied {
			newest = r
		}
	}

	m.reporters = slices.Sorted(maps.Keys(m.reports))
	for _, id := range m.reporters {
		m.addReport(m.reports[id])
	}

	for _, n := range newest.Nodes {
		if n.State == "removed" { // a removed node may still run, but its votes are refused
			delete(m.up, n.ID)
		}
	}

	m.view.Groups = slices.Clone(newest.Groups)
	for i := range m.view.Groups {
		m.mergeGroup(&m.view.Groups[i])
	}

	m.view.Nodes = slices.Clone(newest.Nodes)
	for i := range m.view.Nodes {
		m.mergeNode(&m.view.Nodes[i])
	}

	m.mergeKeyspaces()
	if own.Verdict == selection.Partial {
		m.markPartial()
	} else {
		m.fillSummary()
		m.evaluate()
	}
	m.view.Normalize()
	return m.view
}

// markPartial completes a view that has only some groups, and so must not be judged.
func (m *merger) markPartial() {
	m.view.Verdict = selection.Partial
	m.view.KeyspaceTotals = protocol.KeyspaceTotals{}
	for _, r := range m.reports {
		m.view.KeyspaceTotals.Count = max(m.view.KeyspaceTotals.Count, r.KeyspaceTotals.Count)
	}
}

// addReport adds one report's connections to m.up, and its paths, snapshot transfers and traffic to
// the view.
func (m *merger) addReport(r *protocol.Status) {
	m.up[r.Node] = true
	for _, n := range r.Nodes {
		m.up[n.ID] = m.up[n.ID] || n.Reached || n.State == "up"
	}

	m.view.Paths = append(m.view.Paths, r.Paths...)
	for _, x := range r.Transfers {
		// Both ends may report a transfer of a snapshot. List it once: take the receiver's entry,
		// and the sender's only if the receiver has none.
		if x.Direction == "in" || !m.receives(x.Peer, r.Node, x.Group) {
			m.view.AllTransfers = append(m.view.AllTransfers, protocol.NodeTransfer{Node: r.Node, TransferStatus: x})
		}
	}

	// Traffic has one entry for each recent second. Add up the entries of all nodes by position.
	for i, s := range r.Traffic {
		if i == len(m.view.Traffic) {
			m.view.Traffic = append(m.view.Traffic, protocol.Second{})
		}
		sum := &m.view.Traffic[i]
		sum.Writes = sum.Writes + s.Writes
		sum.SumUS = sum.SumUS + s.SumUS
		sum.SlowestUS = max(sum.SlowestUS, s.SlowestUS)
	}
}

// receives reports whether node lists an incoming snapshot of g from sender.
func (m *merger) receives(node, sender wire.NodeID, g wire.GroupID) bool {
	r := m.reports[node]
	return r != nil && slices.ContainsFunc(r.Transfers, func(x protocol.TransferStatus) bool {
		return x.Direction == "in" && x.Peer == sender && x.Group == g
	})
}

// mergeNode completes n, which is a copy from the report with the newest catalog. What the node
// says about itself in its own report takes precedence. The node counts as up if any reporter
// reaches it.
func (m *merger) mergeNode(n *protocol.NodeStatus) {
	self := nodeIn(m.reports[n.ID], n.ID)
	n.Report, n.Version = self.Report, cmp.Or(self.Version, n.Version)
	n.HTTP = cmp.Or(self.HTTP, n.HTTP, nodeIn(m.answering, n.ID).HTTP)
	n.Reached = m.up[n.ID]
	if n.Reached && n.State == "down" {
		n.State = "up"
	}
}

// fillSummary fills in the view's summary, and each node's number of replicas and of groups that it
// leads.
func (m *merger) fillSummary() {
	sum := &m.view.Summary
	replicas := map[wire.NodeID]int{}
	leads := map[wire.NodeID]int{}
	for _, g := range m.view.Groups {
		leads[g.Leader]++
		for _, r := range g.Replicas {
			replicas[r.Node]++
		}
		// g.Short is the number of working voters that the group lacks. Count the group once,
		// however many those are.
		sum.GroupsShort += min(g.Short, 1)
	}

	sum.Groups, sum.GroupsLed = len(m.view.Groups), len(m.view.Groups)-leads[wire.NoNode]
	for i := range m.view.Nodes {
		n := &m.view.Nodes[i]
		n.Replicas, n.Leads = replicas[n.ID], leads[n.ID]
		if n.State != "removed" {
			sum.Nodes++
		}
		if n.Reached {
			sum.NodesUp++
		}
	}
}

// noSuchGroup stands for a group that a report does not have. It is never changed.
var noSuchGroup protocol.GroupStatus

// groupIn returns the entry of group id in the report r. It returns &noSuchGroup if there is none,
// or if r is nil.
func groupIn(r *protocol.Status, id wire.GroupID) *protocol.GroupStatus {
	if r != nil {
		i, found := sort.Find(len(r.Groups), func(i int) int {
			return cmp.Compare(id, r.Groups[i].ID)
		})
		if found {
			return &r.Groups[i]
		}
	}
	return &noSuchGroup
}

// nodeIn returns the entry of node id in the report r. It returns the zero value if there is none,
// or if r is nil.
func nodeIn(r *protocol.Status, id wire.NodeID) protocol.NodeStatus {
	if r != nil {
		if i := slices.IndexFunc(r.Nodes, func(n protocol.NodeStatus) bool { return n.ID == id }); i >= 0 {
			return r.Nodes[i]
		}
	}
	return protocol.NodeStatus{}
}
