package survey

import (
	"fmt"
	"slices"
	"time"

	"flotilla/internal/status/findings"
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
