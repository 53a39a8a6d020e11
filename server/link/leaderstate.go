package link

import (
	"context"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/link/source"
)

// leaderState is what a keyspace's leader has learned about the source and must pass on to later
// leaders.
//
// A link keeps a keyspace, the copy, equal to its source. The work is done by a runner at the
// keyspace's leader, and a runner's memory is lost when the leader changes. So the runner stores
// this record in the link, which is part of the keyspace's replicated state (configure). It lies in
// linkwire.Source.Options, which the keyspace's machine does not interpret.
//
// A record that was stored below upgrade level 5 lacks the optional fields.
type leaderState struct {
	// Restored is not empty if the source seems to have been restored from a backup. The text
	// describes how the source's history has contradicted the copy. It is stored because later
	// writes and compactions at the source can erase the evidence. The tag makes the encoder cut it
	// to maxReasonBytes.
	Restored string `cut:"note"`
	// Discard is the copy's own group if the copy has diverged from its source and an administrator
	// has asked to replace it by a new copy. Otherwise it is 0.
	Discard flotilla.GroupID
	// Flotilla is true if the source is a keyspace of a flotilla cluster, and false if it is etcd.
	Flotilla bool
	// Coverage says how many of the source's voting members the link's URLs lead to.
	Coverage coverage `record:",optional"`
	// Tenant is the id by which a flotilla source identifies its keyspace, or 0 if it has reported
	// none. That id stays the same when the source is restored.
	Tenant uint64 `record:",optional"`
	// Deleted says that the source's cluster has deleted the source keyspace. It is set only if
	// this cluster is declared as the standby of that whole cluster.
	Deleted bool `record:",optional"`
}

var leaderStateCodec = record.Codec{Limits: record.Limits{"note": maxReasonBytes}}

// leaderStateOf decodes the leaderState in l. If that fails, the unreadable record might have had
// Restored set. To be safe, the result then has Restored set.
func leaderStateOf(l linkwire.Link) (state leaderState) {
	if len(l.Options) > 0 && leaderStateCodec.Unmarshal(l.Options, &state) != nil {
		return leaderState{Restored: "what earlier leaders knew of the source cannot be read"}
	}
	return state
}

// initialLeaderState returns the encoded leaderState with which a new link begins. s holds the
// link's settings, and info is what the source has said about itself.
func (m *Manager) initialLeaderState(ctx context.Context, s linkwire.Source, info source.Info) []byte {
	return leaderStateCodec.Marshal(&leaderState{
		Flotilla: info.Flotilla,
		Coverage: m.initialCoverage(ctx, s, info.ClusterID),
		Tenant:   info.Tenant,
	})
}

// configure lets edit change the link's settings (its Source) and its leaderState, and commits the
// result to the keyspace's log. The lock r.configuring keeps concurrent calls from overwriting each
// other's changes.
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

// SourceDeleted reports whether the copy still follows its source, although
// Manager.SetSourceDeleted has recorded that the source was deleted.
func SourceDeleted(l linkwire.Link) bool { return l.Follows() && leaderStateOf(l).Deleted }

type deletedRequest struct{ Deleted bool }

// deletedService is the call by which SetSourceDeleted, on any node, reaches the runner at the
// keyspace's leader. serveDeleted handles it.
var deletedService = newLeaderService[deletedRequest, peerrpc.None]("link.deleted")

// SetSourceDeleted stores in the link of keyspace id whether its source was deleted.
func (m *Manager) SetSourceDeleted(ctx context.Context, id flotilla.GroupID, deleted bool) error {
	_, err := deletedService.call(ctx, m, id, deletedRequest{deleted})
	return err
}

func (r *runner) serveDeleted(ctx context.Context, q deletedRequest) (peerrpc.None, error) {
	return peerrpc.None{}, r.configure(ctx, func(_ *linkwire.Source, state *leaderState) {
		state.Deleted = q.Deleted
	})
}

// recordRestored sets leaderState.Restored to reason, unless a reason is stored already. If reason
// is empty, it clears the field.
func (r *runner) recordRestored(ctx context.Context, reason string) error {
	isMarked, wantMarked := leaderStateOf(r.link()).Restored != "", reason != ""
	if isMarked == wantMarked {
		return nil
	}
	return r.configure(ctx, func(_ *linkwire.Source, state *leaderState) { state.Restored = reason })
}
