package survey

import (
	"cmp"
	"slices"

	"flotilla/client/protocol"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// This file works out from a status how many more of a group's voters may fail before the group
// loses its quorum. Package voters has the rule, and this file reads its facts from the status. For
// a group in a joint configuration, a status lists only the new voters, so only those are counted.
//
// A survey asks all nodes about their replicas, and sets Status.Verdict. A plain status contains
// only what one node knows, and its Verdict is empty.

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

// Running is the set of the nodes that run. To find out what would happen without a node, delete
// that node from the set.
type Running map[wire.NodeID]bool

// RunningIn returns the nodes that run according to st. In a survey, those are the nodes that were
// reached. A plain status has only the nodes' states. There a node is taken to run unless it is
// down, has never started ("listed") or was removed.
func RunningIn(st *protocol.Status) Running {
	running := Running{}
	for _, n := range st.Nodes {
		absent := n.State == "down" || n.State == "listed" || n.State == "removed"
		running[n.ID] = n.Reached || (st.Verdict == "" && !absent)
	}
	return running
}

// Count tallies the voters of g by the rule of package voters. In the result, Working is the number
// of voters that work, and Margin is how many more may fail. SureMargin is Margin without the
// voters whose condition is uncertain.
func (r Running) Count(g *protocol.GroupStatus) voters.Tally {
	t := voters.Count(g.Voters, func(id wire.NodeID) voters.Facts { return r.about(g, id) })
	isHealthy := g.State == "" || g.State == protocol.GroupOK
	listsReplicas := len(g.Replicas) > 0
	if isHealthy || listsReplicas {
		return t
	}
	return withUnlistedFailures(t, g)
}

// withUnlistedFailures corrects the tally t of an unhealthy group whose replicas the survey does
// not list, as happens in a large survey.
//
// Such a tally knows only which nodes do not run. It misses the failed replicas on running nodes.
// g.Short says how many working voters the group lacks, but not which ones.
func withUnlistedFailures(t voters.Tally, g *protocol.GroupStatus) voters.Tally {
	if g.Short <= 0 {
		// The group is unhealthy for another reason, so count one voter as uncertain.
		t.SureMargin = min(t.SureMargin-1, t.Margin)
		return t
	}

	// g.Short counts from the number of voters that the group should have. For example, if 5 are
	// due and it is 2 short, then 3 work. If the tally has found 4 working, it has missed
	// 1 failure.
	due := cmp.Or(g.VotersDue, len(g.Voters))
	working := due - g.Short
	missed := max(t.Working-working, 0)
	t.Working -= missed
	t.Margin -= missed
	// For SureMargin assume the worst: all g.Short failures come on top of those in the tally.
	t.SureMargin = min(t.SureMargin-g.Short, t.Margin)
	return t
}

// CountWanted tallies the voters that g will have once its replicas have moved to where they are
// wanted. A replica that does not vote yet becomes a voter only when it has caught up, so it counts
// as healthy if its node runs.
func (r Running) CountWanted(g *protocol.GroupStatus) voters.Tally {
	return voters.Count(g.WantedVoters, func(id wire.NodeID) voters.Facts {
		if slices.Contains(g.Voters, id) {
			return r.about(g, id)
		}
		return voters.Facts{Down: !r[id]}
	})
}

// about returns the facts about the voter of g on node id. The voter counts as down if its node
// does not run.
func (r Running) about(g *protocol.GroupStatus, id wire.NodeID) voters.Facts {
	f := Replica(g, id)
	f.Down = f.Down || !r[id]
	return f
}
