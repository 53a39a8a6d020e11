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

type group struct {
	ID   wire.GroupID
	Name string
	// Members are those of the catalog, or of the node's replica if they are newer.
	Members wire.Membership
	Lost    []wire.NodeID
}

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

// summarize describes a recovery that is planned, or done.
func summarize(ctx context.Context, at Node, q ops.LostNodes, reports []Report, done bool) (ops.Recovery, error) {
	all, survivors := merge(reports)
	source := mostUpToDate(reports)
	// The catalog does not say which nodes a rescue has shut out, so any that it lists may have
	// cost group 0 its last changes.
	wasRescued := all.Recovery.Index > 0 && len(without(q.Nodes, all.Recovery.Gone)) == 0
	kept := q.WithQuorum && isMajority(survivors, &all.Members) && !wasRescued
	sum := ops.Recovery{
		Done:       done,
		Gone:       q.Nodes,
		Survivors:  survivors,
		Source:     source.Node,
		KeptUpTo:   source.Last,
		Epoch:      uint64(all.Epoch),
		Finalizes:  !kept && all.Level < level.Numbered,
		Unknown:    all.Unknown,
		KeptQuorum: kept,
	}
	if done && !kept && all.Recovery.Index > 0 {
		sum.Source = wire.NoNode
		sum.KeptUpTo = all.Recovery.Index - 1
		sum.FirstFree = all.Recovery.FirstFree
	}

	lists := gather(ctx, at, groupsService, survivors, peerrpc.None{})
	if len(lists) < len(survivors) {
		return sum, &wire.Error{
			Code:   wire.CodeUnreachable,
			Detail: "a survivor has not listed its groups: repeat the command",
		}
	}

	newest := map[wire.GroupID]wire.Membership{}
	for _, list := range lists {
		for _, g := range list.Groups {
			if g.Members.Index >= newest[g.ID].Index {
				newest[g.ID] = g.Members
			}
		}
	}

	for _, g := range lists[all.Node].Groups {
		if g.Name != "" && (sum.FirstFree == 0 || g.ID < sum.FirstFree) {
			sum.NewestKeyspace = g.Name
		}
		switch members, working := newest[g.ID], without(survivors, g.Lost); {
		case isMajority(working, &members):
			sum.Serving++
		case len(sum.WithoutQuorum) == maxListedGroups:
			sum.MoreWithoutQuorum++
		default:
			row := ops.GroupWithoutQuorum{
				ID:        g.ID,
				Keyspace:  g.Name,
				Survivors: common(working, members.Members()),
			}
			sum.WithoutQuorum = append(sum.WithoutQuorum, row)
		}
	}
	return sum, nil
}
