package recovery

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// In a recovery, the operator declares some nodes permanently lost, and the cluster goes on with
// the other nodes, the survivors. If group 0 has lost its quorum, the most up-to-date log among the
// survivors is kept, and its node is made leader by a forced election. Changes that only the lost
// nodes had are then gone. The catalog's record Recovery lists the lost nodes in Gone, and has the
// log index of the recovery's own entry in Index, which is 0 if there was no recovery.
//
// This file builds the summary that the operator sees before and after a recovery. It says whose
// log is kept and up to which entry, and which data groups have no quorum among the survivors.

// maxListedGroups limits the groups that a summary lists, so that it fits one reply.
const maxListedGroups = 10_000

// groupList lists the data groups of a node's catalog, sorted by id.
type groupList struct{ Groups []listedGroup }

// listedGroup is a data group as one survivor knows it.
type listedGroup struct {
	ID   wire.GroupID
	Name string
	// Members is the group's membership according to the catalog, or according to the node's
	// replica if that has a newer one.
	Members wire.Membership
	// Lost are the members whose replicas the catalog lists as lost.
	Lost []wire.NodeID
}

// groups lists the data groups in this node's catalog, each with the newest membership that the
// node knows.
func (s *Survivor) groups() (list groupList) {
	for g := range s.View().Live() {
		members := g.Members
		if replica, _ := s.Engine.GroupStatus(g.ID); replica.Members.Index > members.Index {
			members = replica.Members
		}
		if g.ID != wire.MetadataGroup {
			list.Groups = append(list.Groups, listedGroup{g.ID, g.Name, members, g.Lost})
		}
	}
	return list
}

// summarize returns the summary of a recovery of group 0. q names the lost nodes, and reports has
// one report from each survivor. done is false for the plan of a recovery, and true after it has
// finished. at is the node that directs the recovery, and asks the survivors for their groups.
func summarize(ctx context.Context, at Node, q ops.LostNodes, reports []Report, done bool) (ops.Recovery, error) {
	// The Node and the catalog fields of merged are those of the survivor with the newest catalog.
	merged, survivors := merge(reports)
	source := mostUpToDate(reports)
	// Group 0 has kept its quorum if the request allows for that case (WithQuorum), and the
	// survivors are a majority of its voters. But the survivors are also a majority after a forced
	// election, which has removed the lost nodes. The catalog does not record whether an election
	// was forced. So assume that it was, and that group 0 may have lost its last changes, if an
	// earlier recovery has listed all of q.Nodes as Gone.
	assumeForced := merged.Recovery.Index > 0 && len(q.Nodes) > 0 && includesAll(merged.Recovery.Gone, q.Nodes)
	keptQuorum := q.WithQuorum && isMajority(survivors, &merged.Members) && !assumeForced
	// Finalizes warns that the cluster rises to the minimum serving level once the lost nodes are
	// removed. Unknown lists the groups of which a survivor has a replica although the catalog does
	// not know them.
	summary := ops.Recovery{
		Done:       done,
		Gone:       q.Nodes,
		Survivors:  survivors,
		Source:     source.Node,
		KeptUpTo:   source.Last,
		Epoch:      uint64(merged.Epoch),
		Finalizes:  merged.Level < level.MinServing,
		Unknown:    merged.Unknown,
		KeptQuorum: keptQuorum,
		ShutOut:    union(merged.ShutOut, merged.Recovery.Gone),
		LostDisks:  absentDisks(q, reports),
	}
	// After a forced election all logs are alike, so they do not show which survivor's log was
	// kept. But the catalog has the index of the entry that the recovery appended, and the kept log
	// ends just before that entry.
	if done && !keptQuorum && merged.Recovery.Index > 0 {
		summary.Source = wire.NoNode
		summary.KeptUpTo = merged.Recovery.Index - 1
		summary.FirstFree = merged.Recovery.FirstFree
	}

	lists := gather(ctx, at, groupsService, survivors, peerrpc.None{})
	if len(lists) < len(survivors) {
		return summary, &wire.Error{
			Code:   wire.CodeUnreachable,
			Detail: "a survivor has not listed its groups: repeat the command",
		}
	}

	countQuorums(&summary, lists[merged.Node].Groups, newestMemberships(lists))
	return summary, nil
}

// newestMemberships returns the newest membership of each group that any survivor knows.
func newestMemberships(lists map[wire.NodeID]groupList) map[wire.GroupID]wire.Membership {
	newest := map[wire.GroupID]wire.Membership{}
	for _, list := range lists {
		for _, g := range list.Groups {
			if g.Members.Index >= newest[g.ID].Index {
				newest[g.ID] = g.Members
			}
		}
	}
	return newest
}

// countQuorums records in summary which groups have a quorum among summary.Survivors, and which
// have not. groups are those of the newest catalog, by rising id, and newest has their memberships.
func countQuorums(summary *ops.Recovery, groups []listedGroup, newest map[wire.GroupID]wire.Membership) {
	for _, g := range groups {
		// Find the last keyspace that was created before the recovery. Only keyspaces have names.
		// FirstFree is the first id that was given out after the recovery, or 0 if there is none.
		if g.Name != "" && (summary.FirstFree == 0 || g.ID < summary.FirstFree) {
			summary.NewestKeyspace = g.Name
		}
		// working leaves out the survivors whose replicas the catalog lists as lost, since those do
		// not count for the quorum.
		working := without(summary.Survivors, g.Lost)
		members := newest[g.ID]
		switch {
		case isMajority(working, &members):
			summary.Serving++
		case len(summary.WithoutQuorum) == maxListedGroups:
			summary.MoreWithoutQuorum++
		default:
			row := ops.GroupWithoutQuorum{
				ID:        g.ID,
				Keyspace:  g.Name,
				Survivors: intersection(working, members.Members()),
			}
			summary.WithoutQuorum = append(summary.WithoutQuorum, row)
		}
	}
}
