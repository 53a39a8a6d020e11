package survey

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
)

// reportedLeftClosed reports whether r is left closed, and its node has a finding that says so.
// Further findings would only send the operator looking for another cause.
func (m *merger) reportedLeftClosed(r protocol.ReplicaStatus) bool {
	return r.Reason == protocol.ReasonLeftClosed &&
		slices.ContainsFunc(m.view.Findings, func(f protocol.Finding) bool {
			return f.Code == findings.LeftClosed.Code && f.Node == r.Node
		})
}

// votersLeftClosed counts the voters of g for which reportedLeftClosed holds.
func (m *merger) votersLeftClosed(g *protocol.GroupStatus) (count int) {
	for _, r := range g.Replicas {
		if m.reportedLeftClosed(r) && slices.Contains(g.Voters, r.Node) {
			count++
		}
	}
	return count
}
