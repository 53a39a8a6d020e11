package ship

import (
	"context"
	"slices"

	"flotilla"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// progressReply is the answer of progressService.
type progressReply struct{ Of []replicaProgress }

// replicaProgress is the progress of one replica. Leads says that the replica has applied all that
// any replica may have committed, and that it has led for steadyTicks or leads a sleeping group.
// Only then is Latest the index of the group's last command.
type replicaProgress struct {
	Group          flotilla.GroupID
	Term           flotilla.Term
	Commit, Latest flotilla.Index
	Leads          bool
}

// progressService asks a node for the commit index and the last command of its keyspace replicas.
var progressService = peerrpc.NewService("backup.standing", peerrpc.Empty, peerrpc.Record[progressReply](&local.Codec))

// ServeProgress answers progressService.
func (a *auditor) ServeProgress(context.Context, flotilla.NodeID, peerrpc.None) (all progressReply, _ error) {
	for _, r := range a.Host.Replicas() {
		m := a.Keyspaces.Store().Lookup(r.ID)
		if m != nil && r.Err == nil && slices.Contains(r.Voters, a.Host.NodeID()) {
			latest, _ := m.Latest()
			isSteady := r.Asleep || r.SteadyTicks >= steadyTicks
			leads := a.Keyspaces.LeadsUpToDate(&r) && isSteady
			all.Of = append(all.Of, replicaProgress{r.ID, r.Term, r.Commit, latest, leads})
		}
	}
	return all, nil
}

// latestIndexes returns the index of each keyspace's last command. It includes a keyspace only if a
// majority of the voters report the leader's term and commit index, because a node that claims to
// lead may have been deposed. Unlike a linearizable read, this wakes no sleeping group.
func (a *auditor) latestIndexes(ctx context.Context) map[flotilla.GroupID]flotilla.Index {
	ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
	defer cancel()
	var leaders []replicaProgress
	votes := map[replicaProgress]int{}
	for _, all := range progressService.Gather(ctx, a.Host, a.Host.Reached(), peerrpc.None{}) {
		for _, r := range all.Of {
			votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}]++
			if r.Leads {
				leaders = append(leaders, r)
			}
		}
	}

	latest := map[flotilla.GroupID]flotilla.Index{}
	for _, r := range leaders {
		g, _ := a.Host.View().FindGroup(r.Group)
		if 2*votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}] > len(g.Members.Voters) {
			latest[r.Group] = r.Latest
		}
	}
	return latest
}
