package survey

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// checkPaths adds a finding if the election timeout of some nodes is too short for their paths to
// their peers. There is only one, with the advice for the longest path, so that the operator need
// not restart the nodes twice.
func (m *merger) checkPaths() {
	var nodes []wire.NodeID
	var advisedMS uint64
	for _, p := range m.view.Paths {
		if p.AdvisedTimeoutMS > 0 {
			nodes = append(nodes, p.From)
			advisedMS = max(advisedMS, p.AdvisedTimeoutMS)
		}
	}
	if len(nodes) == 0 {
		return
	}

	nodes = slices.Compact(nodes)
	advised := time.Duration(advisedMS) * time.Millisecond
	advice := fmt.Sprintf("raise it on all nodes with `--election-timeout %v`, restarting one at a time", advised)
	m.addFinding(
		findings.ElectionTimeoutShort,
		phrase.Of("the election timeout of %s is less than ten round trips to a peer", phrase.Nodes(nodes)),
		phrase.Next("raise_election_timeout", advice),
	)
}

var checkNetwork = phrase.Next("check_network", "check the network between them")

// checkCutOff adds a finding for each node at which keyspaces fail, although they have leaders.
func (m *merger) checkCutOff(nameOf func(wire.GroupID) string) {
	cutOff := CutOffFromLeaders(m.view)
	for _, node := range slices.Sorted(maps.Keys(cutOff)) {
		var names []string
		var leaders []wire.NodeID
		for _, id := range cutOff[node] {
			if name := nameOf(id); name != "" && !m.stageOf(id, name).IsSetAside() {
				names = append(names, name)
				leaders = append(leaders, groupIn(m.view, id).Leader)
			}
		}
		if len(names) == 0 {
			continue
		}
		slices.Sort(leaders)
		m.add(emit.About(node, findings.KeyspaceCutOff,
			phrase.Of("writes to %s fail at node %d, which cannot reach their leaders on %s",
				phrase.Keyspaces(names), node, phrase.Nodes(slices.Compact(leaders))),
			phrase.Next("check_network", "send their clients to other nodes, and check the network")))
	}
}

// hasBrokenPath reports whether a finding says that the node runs, and that the network keeps it
// from connecting to another.
func (m *merger) hasBrokenPath(id wire.NodeID) bool {
	return slices.ContainsFunc(m.view.Findings, func(f protocol.Finding) bool {
		isBroken := f.Code == findings.PathOneWay.Code || f.Code == findings.PathTooNarrow.Code
		return isBroken && (f.From == id || f.To == id)
	})
}

// adviseMendingPaths replaces the advice to start nodes or to give them up, if all that are out of
// reach are known to run.
func (m *merger) adviseMendingPaths() {
	missing := slices.DeleteFunc(slices.Clone(m.view.Nodes), func(n protocol.NodeStatus) bool {
		return n.Reached || n.State == "removed"
	})
	mayBeOff := func(n protocol.NodeStatus) bool { return !m.hasBrokenPath(n.ID) }
	if len(missing) == 0 || slices.ContainsFunc(missing, mayBeOff) {
		return
	}

	mend := phrase.Next(findings.MendPaths, "the nodes run, but cannot connect: repair the network between them")
	for i := range m.view.Findings {
		f := &m.view.Findings[i]
		advisesStart := f.Facts.Step == findings.StartOrRecover || f.Facts.Step == findings.StartFounders.Name
		if advisesStart || f.Code == findings.ReplacementHeld.Code {
			emit.SetNext(f, mend)
		}
	}
}
