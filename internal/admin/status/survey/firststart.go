package survey

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/raft/wire"
)

// ofMissingFounders are the findings that a new cluster has only because some of its first nodes,
// the founders, have yet to start.
var ofMissingFounders = []string{
	findings.CatalogWithoutMajority.Code, findings.GroupLeaderless.Code, findings.GroupElecting.Code,
	findings.GroupShort.Code, findings.GroupUnknown.Code,
	findings.NodeDown.Code, findings.NodeListed.Code, findings.ReplacementHeld.Code,
}

// adviseFirstStart corrects the advice in a cluster that has never run. The usual advice is to
// recover, to remove a node, to let it join, or to finalize an upgrade. None of that can work
// before all founders have started.
func (m *merger) adviseFirstStart() {
	if !m.awaitsFirstStart() {
		return
	}
	// A cluster gets its upgrade level from the first leader of group 0.
	m.view.Findings = slices.DeleteFunc(m.view.Findings, func(f protocol.Finding) bool {
		return f.Code == findings.UpgradePending.Code
	})
	for i := range m.view.Findings {
		if f := &m.view.Findings[i]; slices.Contains(ofMissingFounders, f.Code) {
			emit.SetNext(f, findings.StartFounders)
		}
	}
}

// awaitsFirstStart reports whether a founder is awaited, and no node that has reported knows of an
// election in group 0. A founder that has lost its disk also waits, but then its peers have a term.
func (m *merger) awaitsFirstStart() bool {
	isAwaiting := func(f protocol.Finding) bool { return f.Code == findings.FoundersAwaited.Code }
	return groupIn(m.view, wire.MetadataGroup).Term == 0 && slices.ContainsFunc(m.view.Findings, isAwaiting)
}
