package preflight

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/selection"
	"flotilla/raft/wire"
)

// Asker makes a preflight check. *client.Client implements it.
type Asker interface {
	Preflight(context.Context) Answers
}

// Answer is what one node has said.
type Answer struct {
	Node wire.NodeID
	// Address is where the node has answered.
	Address string
	// ClusterID is empty if the node has not named its cluster.
	ClusterID string
	// Report is the node's own status. It is nil if the node runs, but has given none.
	Report *protocol.Status
}

// Answers has one Answer for each node that has answered, sorted by node.
type Answers []Answer

// Members returns the answers of the nodes that may hold data and act on it. It leaves out a node
// that has started on a wiped disk, and one that knows of its own removal.
func (all Answers) Members() Answers {
	return all.Filter(func(a Answer) bool { return !a.isEmpty() && !a.knowsRemoved(a.Node) })
}

// Filter returns the answers for which keep is true.
func (all Answers) Filter(keep func(Answer) bool) Answers {
	return slices.DeleteFunc(slices.Clone(all), func(a Answer) bool { return !keep(a) })
}

// Among returns the answers of the given nodes.
func (all Answers) Among(nodes []wire.NodeID) Answers {
	return all.Filter(func(a Answer) bool { return slices.Contains(nodes, a.Node) })
}

// OfCluster returns the answers of the nodes that have named this cluster, or none at all.
func (all Answers) OfCluster(id string) Answers {
	return all.Filter(func(a Answer) bool { return a.ClusterID == id || a.ClusterID == "" })
}

// Nodes returns the nodes that have answered.
func (all Answers) Nodes() (nodes []wire.NodeID) {
	for _, a := range all {
		nodes = append(nodes, a.Node)
	}
	return nodes
}

// IsRemoved reports whether some node that has answered knows of the removal of node id. A removal
// is never undone, so one witness is enough.
func (all Answers) IsRemoved(id wire.NodeID) bool {
	return slices.ContainsFunc(all, func(a Answer) bool { return a.knowsRemoved(id) })
}

// witnesses returns the members that have given a report, and are not known to be removed.
func (all Answers) witnesses() Answers {
	return all.Members().Filter(func(a Answer) bool { return a.Report != nil && !all.IsRemoved(a.Node) })
}

// groupOf returns the group of the keyspace that has this name. It prefers the report of a node
// with a leader of group 0, because a node that is cut off may have missed a restore.
func (all Answers) groupOf(name string) (_ wire.GroupID, found bool) {
	witnesses := all.witnesses()
	for _, w := range slices.Concat(witnesses.Filter(Answer.isLed), witnesses) {
		for i := range w.Report.Keyspaces {
			if k := &w.Report.Keyspaces[i]; k.Name == name {
				return k.Group, true
			}
		}
	}
	return 0, false
}

// isPartial reports whether the node has reported only some of its groups.
func (a Answer) isPartial() bool { return a.Report != nil && a.Report.Verdict == selection.Partial }

// agree reports whether all reports know a leader of group 0, and list the same groups. Otherwise
// a partial report may lack what a rule needs: the group that has a name at another node, or the
// one which shows that its node is not empty.
func (all Answers) agree() bool {
	reported := all.Filter(func(a Answer) bool { return a.Report != nil })
	isSame := func(a, b protocol.GroupStatus) bool { return a.ID == b.ID }
	return !slices.ContainsFunc(reported, func(a Answer) bool {
		return !a.isLed() || !slices.EqualFunc(a.Report.Groups, reported[0].Report.Groups, isSame)
	})
}

// isEmpty reports whether the node has never taken part in any group. That is so for a founder
// that has started again on a wiped disk, and has derived the cluster's id from the founders' list.
func (a Answer) isEmpty() bool {
	hasTerm := func(g protocol.GroupStatus) bool { return g.Term > 0 }
	return a.group(wire.MetadataGroup) != nil && !slices.ContainsFunc(a.Report.Groups, hasTerm)
}

// TakesNoPart reports whether a node says in its own report that the cluster does not accept its
// data directory. What it says about other nodes and about groups is then worth nothing.
func TakesNoPart(report *protocol.Status) bool {
	return slices.ContainsFunc(report.Findings, func(f protocol.Finding) bool {
		return f.Node == report.Node && f.Facts.Step == findings.AskMember.Name
	})
}

// isLed reports whether the node knows a leader of group 0.
func (a Answer) isLed() bool { return a.Report != nil && a.Report.Led() }

func (a Answer) knowsRemoved(id wire.NodeID) bool {
	return a.node(id).State == catalog.NodeRemoved.String()
}

// reaches reports whether the node is connected to node id, or is that node.
func (a Answer) reaches(id wire.NodeID) bool {
	n := a.node(id)
	// Only an active node has the state "up".
	return id == a.Node || n.Reached || n.State == "up"
}

// node returns the entry of node id in the report, or the zero value.
func (a Answer) node(id wire.NodeID) protocol.NodeStatus {
	if a.Report != nil {
		for _, n := range a.Report.Nodes {
			if n.ID == id {
				return n
			}
		}
	}
	return protocol.NodeStatus{}
}

// group returns the entry of a group in the report, or nil.
func (a Answer) group(id wire.GroupID) *protocol.GroupStatus {
	if a.Report != nil {
		for i := range a.Report.Groups {
			if a.Report.Groups[i].ID == id {
				return &a.Report.Groups[i]
			}
		}
	}
	return nil
}

// AddressesIn returns the addresses at which a preflight check asks, according to a node's report.
// They are those of all members, and of the removed nodes that still vote in some group. A removed
// node that is cut off does not know of its removal.
func AddressesIn(report *protocol.Status) (addresses []string) {
	votes := map[wire.NodeID]bool{}
	for i := range report.Groups {
		for _, id := range report.Groups[i].Voters {
			votes[id] = true
		}
	}

	for _, n := range report.Nodes {
		if n.Address != "" && (n.State != catalog.NodeRemoved.String() || votes[n.ID]) {
			addresses = append(addresses, n.Address)
		}
	}
	return addresses
}
