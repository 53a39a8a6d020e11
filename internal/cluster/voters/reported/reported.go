// Package reported reads the facts that package voters needs out of a cluster's status. A status
// lists only the new voters of a joint configuration.
//
// A survey is a status for which the nodes were asked about their replicas. It has a Verdict.
package reported

import (
	"cmp"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
)

// Replica returns what a survey reports as wrong with the replica of g on a node. If the survey
// lists no replica there, the facts are those of a healthy voter.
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

// RunningIn returns the nodes that run according to st. In a survey, those are the nodes that were
// reached. Any other status has only the nodes' states, and a draining or leaving node is taken
// to run.
func RunningIn(st *protocol.Status) Running {
	running := Running{}
	for _, n := range st.Nodes {
		absent := n.State == "down" || n.State == "listed" || n.State == "removed"
		running[n.ID] = n.Reached || (st.Verdict == "" && !absent)
	}
	return running
}

// Count tallies the voters of g by the rule of package voters.
func (r Running) Count(g *protocol.GroupStatus) voters.Tally {
	t := voters.Count(g.Voters, func(id wire.NodeID) voters.Facts { return r.about(g, id) })
	if len(g.Replicas) > 0 || g.State == "" || g.State == protocol.GroupOK {
		return t
	}
	// The group is not healthy, but the survey was too large to list its replicas. g.Short still
	// says how many working voters the group lacks, but not which, so assume the worst. If it lacks
	// none, assume that one voter is uncertain.
	t.SureMargin -= max(g.Short, 1)
	if g.Short > 0 {
		// g.Short counts from the number of voters that the group should have.
		working := cmp.Or(g.VotersDue, len(g.Voters)) - g.Short
		unnamed := max(t.Working-working, 0) // failures that the tally has not counted
		t.Working -= unnamed
		t.Margin -= unnamed
	}
	t.SureMargin = min(t.SureMargin, t.Margin)
	return t
}

// CountWanted tallies the voters that g will have after its move. A replica that has yet to vote is
// promoted only when it has caught up, so only its node matters.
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
