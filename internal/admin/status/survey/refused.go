package survey

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// This file has the advice for nodes that refuse each other's data directories as replaced. That
// happens if the nodes have rejoined on other directories, one by one, and then return to the
// earlier ones together. A recovery would go on from those, without the writes since.

// Refused returns the finding that the node by knows the node id by another data directory.
func Refused(id, by wire.NodeID) protocol.Finding {
	return emit.About(id, findings.NodeReverted,
		phrase.Of("node %d runs, but node %d refuses its data directory as replaced", id, by),
		findings.StartOnLastServed)
}

// adviseLastServed replaces all advice about missing nodes if a node is refused. It must follow
// adviseWaiting, which gives another step to the finding about a refused node that waits.
func (m *merger) adviseLastServed() {
	isRefusal := func(f protocol.Finding) bool { return f.Facts.Step == findings.StartOnLastServed.Name }
	if !slices.ContainsFunc(m.view.Findings, isRefusal) {
		return
	}
	for i := range m.view.Findings {
		f := &m.view.Findings[i]
		if slices.Contains(ofNoContact, f.Code) || f.Code == findings.DiskAwaited.Code {
			emit.SetNext(f, findings.StartOnLastServed)
		}
	}
}
