package survey

import (
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
)

// reportedLeftClosed reports whether the operator has told r's node not to open that replica (the
// flag --leave-closed), and the view already has that node's finding about it.
//
// Such a replica is out of service on purpose. The checks in findings.go skip it, because further
// findings would only send the operator looking for another cause.
func (m *merger) reportedLeftClosed(r protocol.ReplicaStatus) bool {
	return r.Reason == protocol.ReasonLeftClosed &&
		slices.ContainsFunc(m.view.Findings, func(f protocol.Finding) bool {
			return f.Code == findings.LeftClosed.Code && f.Node == r.Node
		})
}

// votersLeftClosed counts the voters of g that are out of service because of --leave-closed, and
// whose node has reported that.
func (m *merger) votersLeftClosed(g *protocol.GroupStatus) (count int) {
	for _, r := range g.Replicas {
		if m.reportedLeftClosed(r) && slices.Contains(g.Voters, r.Node) {
			count++
		}
	}
	return count
}
