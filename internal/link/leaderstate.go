package link

import (
	"context"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/record"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// leaderState is what a keyspace's leader has learned about the source and must pass on to later
// leaders.
//
// A link keeps a keyspace, the copy, equal to its source. The work is done by a runner at the
// keyspace's leader, and a runner's memory is lost when the leader changes. So the runner stores
// this record in the link, which is part of the keyspace's replicated state (configure). It lies in
// linkwire.Source.Options, which the keyspace's machine does not interpret.
//
// A runner of version 0.4 refuses a record with more fields than it knows. So the optional fields
// are set only from upgrade level 5 (level.Version05) on.
type leaderState struct {
	// Restored is set if the source seems to have been restored from a backup. It describes how the
	// source's history has contradicted the copy. It is stored because later writes and compactions
	// at the source can erase the evidence.
	Restored string `cut:"note"`
	// Discard is the group of a copy that has diverged from its source, if an administrator has
	// asked to replace it by a new copy. Otherwise it is 0.
	Discard flotilla.GroupID
	// Flotilla says that the source is a keyspace, and not etcd.
	Flotilla bool
	// Coverage says how many of the source's voting members the link's URLs lead to.
	Coverage coverage `record:",optional"`
	// Tenant is the tenant id of a flotilla source, if it has reported one. That id stays the same
	// when the source is restored.
	Tenant uint64 `record:",optional"`
	// Deleted says that the source's cluster has deleted the source keyspace. It is set only if
	// this cluster is declared as the standby of that whole cluster.
	Deleted bool `record:",optional"`
}

var leaderStateCodec = record.Codec{Limits: record.Limits{"note": maxReasonBytes}}

// leaderStateOf decodes the leaderState in l. One that cannot be decoded may have said that the
// source was restored, so the result then says so too.
func leaderStateOf(l linkwire.Link) (state leaderState) {
	if len(l.Options) > 0 && leaderStateCodec.Unmarshal(l.Options, &state) != nil {
		return leaderState{Restored: "what earlier leaders knew of the source cannot be read"}
	}
	return state
}

// firstState returns the encoded leaderState with which a link begins.
func (m *Manager) firstState(ctx context.Context, s linkwire.Source, info source.Info) []byte {
	return leaderStateCodec.Marshal(&leaderState{
		Flotilla: info.Flotilla,
		Coverage: m.firstCoverage(ctx, s, info.ClusterID),
		Tenant:   m.storableTenant(info.Tenant),
	})
}

// configure lets edit change the link's settings and its leaderState, and commits the result.
func (r *runner) configure(ctx context.Context, edit func(*linkwire.Source, *leaderState)) error {
	if err := r.configuring.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.configuring.Release(1)
	l := r.link()
	state := leaderStateOf(l)
	edit(&l.Source, &state)
	l.Options = nil
	if state != (leaderState{}) {
		l.Options = leaderStateCodec.Marshal(&state)
	}
	_, err := r.change(ctx, linkwire.Change{Step: linkwire.Configure, Source: l.Source})
	return err
}

// SourceDeleted reports whether l follows a keyspace that Manager.SetSourceDeleted has recorded as
// deleted.
func SourceDeleted(l linkwire.Link) bool { return l.Follows() && leaderStateOf(l).Deleted }

type deletedRequest struct{ Deleted bool }

var deletedService = newLeaderService[deletedRequest, peerrpc.None]("link.deleted")

// SetSourceDeleted stores in the link of keyspace id whether its source was deleted. The cluster
// must be at level 5.
func (m *Manager) SetSourceDeleted(ctx context.Context, id flotilla.GroupID, deleted bool) error {
	_, err := deletedService.call(ctx, m, id, deletedRequest{deleted})
	return err
}

func (r *runner) serveDeleted(ctx context.Context, q deletedRequest) (peerrpc.None, error) {
	return peerrpc.None{}, r.configure(ctx, func(_ *linkwire.Source, state *leaderState) {
		state.Deleted = q.Deleted
	})
}

// recordRestored stores why the source counts as restored. An empty reason clears that mark. A
// stored reason is not replaced by a later one.
func (r *runner) recordRestored(ctx context.Context, reason string) error {
	isMarked, wantMarked := leaderStateOf(r.link()).Restored != "", reason != ""
	if isMarked == wantMarked {
		return nil
	}
	return r.configure(ctx, func(_ *linkwire.Source, state *leaderState) { state.Restored = reason })
}
