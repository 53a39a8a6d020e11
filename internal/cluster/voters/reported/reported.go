// Package reported reads the facts that package voters needs out of a cluster's status. A status
// lists only the new voters of a joint configuration.
package reported

import (
	"cmp"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
)

// Replica returns what a survey reports as wrong with the replica of g on a node. That is nothing
// if it lists none there.
func Replica(g *protocol.GroupStatus, node wire.NodeID) voters.Facts {
	i := slices.IndexFunc(g.Replicas, func(r protocol.ReplicaStatus) bool { return r.Node == node })
	if i < 0 {
		return voters.Facts{}
	}
	switch g.Replicas[i].State {
	case protocol.ReplicaOK:
		return voters.Facts{}
	case protocol.ReplicaDown:
		return voters.Facts{Down: true}
	case protocol.ReplicaEmpty:
		return voters.Facts{Lost: true}
	case protocol.ReplicaOutOfService:
		return voters.Facts{OutOfService: true}
	}
	return voters.Facts{Uncertain: true} // also for a state that a later version has added
}

// Running says which nodes run. To ask what would happen without a node, delete it.
type Running map[wire.NodeID]bool

// RunningIn returns the nodes that run according to st. Only a survey, which has an overall result,
// tells whether a draining or leaving node does.
func RunningIn(st *protocol.Status) Running {
	running := Running{}
	for _, n := range st.Nodes {
		running[n.ID] = n.Reached ||
			st.Verdict == "" && n.State != "down" && n.State != "listed" && n.State != "removed"
	}
	return running
}

// Count applies the rule to the voters of g.
func (r Running) Count(g *protocol.GroupStatus) voters.Tally {
	t := voters.Count(g.Voters, func(id wire.NodeID) voters.Facts { return r.about(g, id) })
	if len(g.Replicas) > 0 || g.State == "" || g.State == protocol.GroupOK {
		return t
	}
	// The survey was too large to list replicas. It still says how many voters work, but any of
	// them may be the one that fails.
	t.SureMargin -= max(g.Short, 1)
	if g.Short > 0 {
		unnamed := max(t.Working-(cmp.Or(g.VotersDue, len(g.Voters))-g.Short), 0)
		t.Working = t.Working - unnamed
		t.Margin = t.Margin - unnamed
	}
	t.SureMargin = min(t.SureMargin, t.Margin)
	return t
}

// CountWanted applies the rule to the voters that g will have after its move. A replica that has
// yet to vote is promoted only when it has caught up, so only its node matters.
func (r Running) CountWanted(g *protocol.GroupStatus) voters.Tally {
	return voters.Count(g.WantedVoters, func(id wire.NodeID) voters.Facts {
		if slices.Contains(g.Voters, id) {
			return r.about(g, id)
		}
		return voters.Facts{Down: !r[id]}
	})
}

func (r Running) about(g *protocol.GroupStatus, id wire.NodeID) voters.Facts {
	f := Replica(g, id)
	f.Down = f.Down || !r[id]
	return f
}
