package recovery

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// maxListedGroups bounds the groups that a summary lists, so that it fits one reply.
const maxListedGroups = 10_000

// groupList has the data groups of a node's catalog, by id.
type groupList struct{ Groups []group }

// group is a data group as one survivor knows it.
type group struct {
	ID   wire.GroupID
	Name string
	// Members are those of the catalog, or of the node's replica if they are newer.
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
			list.Groups = append(list.Groups, group{g.ID, g.Name, members, g.Lost})
		}
	}
	return list
}

// summarize describes a recovery of group 0 for the operator. In a recovery, the operator declares
// some nodes permanently lost, and the cluster goes on with the other nodes, the survivors. If
// group 0 has lost its quorum, the most up-to-date log among the survivors is kept, and its node is
// made leader by a forced election. Changes that only the lost nodes had are then gone.
//
// The summary says whose log is kept and up to which entry, and which data groups have no quorum
// among the survivors.
//
// q names the lost nodes, and reports has one report from each survivor. done is false for the plan
// of a recovery, and true after it has finished. at is the node that asks the survivors for
// their groups.
func summarize(ctx context.Context, at Node, q ops.LostNodes, reports []Report, done bool) (ops.Recovery, error) {
	// all combines the reports. Its Node and its catalog fields are those of the survivor with the
	// newest catalog.
	all, survivors := merge(reports)
	source := mostUpToDate(reports)
	// Group 0 has kept its quorum if the operator allows for that case (WithQuorum), and the
	// survivors are a majority of its voters. But they are also a majority after a forced election,
	// which has removed the lost nodes. The catalog records which nodes a recovery has shut out
	// (Recovery.Gone), but not whether it forced an election. So if that record covers all nodes of
	// q, assume that it did, and thus that group 0 may have lost its last changes.
	wasRescued := all.Recovery.Index > 0 && len(without(q.Nodes, all.Recovery.Gone)) == 0
	keptQuorum := q.WithQuorum && isMajority(survivors, &all.Members) && !wasRescued
	// Finalizes warns that the recovery raises the cluster's upgrade level: a forced election needs
	// at least the level Numbered.
	summary := ops.Recovery{
		Done:       done,
		Gone:       q.Nodes,
		Survivors:  survivors,
		Source:     source.Node,
		KeptUpTo:   source.Last,
		Epoch:      uint64(all.Epoch),
		Finalizes:  !keptQuorum && all.Level < level.Numbered,
		Unknown:    all.Unknown,
		KeptQuorum: keptQuorum,
	}
	// After a forced election all logs are alike, so they do not show which survivor's log was
	// kept. But the catalog has the index of the entry that the recovery appended, and the kept log
	// ends just before that entry.
	if done && !keptQuorum && all.Recovery.Index > 0 {
		summary.Source = wire.NoNode
		summary.KeptUpTo = all.Recovery.Index - 1
		summary.FirstFree = all.Recovery.FirstFree
	}

	lists := gather(ctx, at, groupsService, survivors, peerrpc.None{})
	if len(lists) < len(survivors) {
		return summary, &wire.Error{
			Code:   wire.CodeUnreachable,
			Detail: "a survivor has not listed its groups: repeat the command",
		}
	}

	// Find the newest membership of each group that any survivor knows.
	newest := map[wire.GroupID]wire.Membership{}
	for _, list := range lists {
		for _, g := range list.Groups {
			if g.Members.Index >= newest[g.ID].Index {
				newest[g.ID] = g.Members
			}
		}
	}

	// Go through the groups of the newest catalog, by rising id, and see which still have a quorum.
	for _, g := range lists[all.Node].Groups {
		// Find the last keyspace that was created before the recovery. Only keyspaces have names.
		// FirstFree is the first id that was given out after the recovery, or 0 if there is none.
		if g.Name != "" && (summary.FirstFree == 0 || g.ID < summary.FirstFree) {
			summary.NewestKeyspace = g.Name
		}
		// A survivor does not count for the quorum if the catalog lists its replica as lost.
		switch members, working := newest[g.ID], without(survivors, g.Lost); {
		case isMajority(working, &members):
			summary.Serving++
		case len(summary.WithoutQuorum) == maxListedGroups:
			summary.MoreWithoutQuorum++
		default:
			row := ops.GroupWithoutQuorum{
				ID:        g.ID,
				Keyspace:  g.Name,
				Survivors: common(working, members.Members()),
			}
			summary.WithoutQuorum = append(summary.WithoutQuorum, row)
		}
	}
	return summary, nil
}
