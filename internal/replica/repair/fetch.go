package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// MayRefer is multiraft.Config.MayRefer: whether a snapshot may be a reference to the keyspace's
// file instead of a copy. Snapshots are copies while a node runs version 0.2, which cannot serve
// its state, and from the moment at which a keyspace is to have one voter.
func (r *Repairer) MayRefer(id wire.GroupID) bool {
	view := r.cfg.Catalog.View()
	entry := r.cfg.Catalog.Entry(id)
	return r.cfg.Catalog.IsKeyspace(id) && len(entry.Voters) > 1 &&
		// no node fails that test
		(view.Upgraded || len(view.Doubtful(func(n catalog.Node) bool { return n.Upgraded })) == 0)
}

// Fetching returns the groups whose replica here has lost its state and expects that of a peer,
// in order.
func (r *Repairer) Fetching() []wire.GroupID {
	return slices.DeleteFunc(r.stateTransfers.expected(), func(id wire.GroupID) bool {
		s, _ := r.cfg.Replicas.GroupStatus(id)
		return !errors.Is(s.Err, multiraft.ErrNoState)
	})
}

// FetchFailed reports whether this node has failed to get the state of group id from any peer, and
// does not expect it.
func (r *Repairer) FetchFailed(id wire.GroupID) bool { return r.stateTransfers.hasFetchFailed(id) }

// Transferring reports whether this node is fetching or serving the state of group id.
func (r *Repairer) Transferring(id wire.GroupID) bool {
	_, found := r.stateTransfers.of(id)
	return found
}

// ownCopy returns the index of the newest snapshot of group id that has a file, or 0, and whether
// the log here continues from there.
func (r *Repairer) ownCopy(id wire.GroupID) (at wire.Index, continued bool) {
	file, _, _ := r.cfg.SnapshotReader.Newest(id)
	first, _ := r.cfg.LogBounds(id)
	return file.Index, file.Index+1 >= first
}

// fetchState stores a snapshot of group id that reaches the beginning of the log here. It asks the
// other members in turn. If that fails, attempt says how far it came.
func (r *Repairer) fetchState(ctx context.Context, id wire.GroupID) (attempt failedFetch, _ error) {
	if at, ok := r.ownCopy(id); ok && at > 0 { // it arrived after the last attempt had ended
		r.stateTransfers.expect(id)
		return attempt, nil
	}

	began := time.Now()
	first, _ := r.cfg.LogBounds(id)
	partBefore, bytesBefore, _ := r.cfg.Staged(id)
	failures := []error{errors.New("no other replica has sent its state")}
	for _, peer := range r.cfg.Catalog.Entry(id).Members.Members() {
		if peer == r.cfg.Self {
			continue
		}
		has := r.hasApplied(ctx, peer, id, first-1)
		if has { // the others are asked all the same, because their refusals say why
			r.stateTransfers.recordRequest(id, r.cfg.ElectionTimeout)
		}

		err := r.fetchStateFrom(ctx, &stateTransfer{
			group:    id,
			peer:     peer,
			minIndex: first - 1,
			arrived:  make(chan struct{}, 1),
		})
		if err == nil {
			r.cfg.Log.Info("a replica has fetched the state of a peer", "group", id, "peer", peer)
			return attempt, nil
		}
		r.stateTransfers.recordRefusal(id)
		attempt.found = attempt.found || has && wire.CodeOf(err) != wire.CodeConflict
		failures = append(failures, fmt.Errorf("node %d: %w", peer, err))
	}

	// An offer alone is no progress: this node may have refused it for lack of space, and will do
	// so again.
	part, bytes, _ := r.cfg.Staged(id)
	attempt.took = time.Since(began)
	attempt.progressed = bytes > 0 && (part.ID != partBefore.ID || bytes > bytesBefore)
	attempt.backoff = r.stateTransfers.fail(id, attempt, r.cfg.ElectionTimeout)
	return attempt, errors.Join(failures...)
}

// adviceAfterFailedFetch returns the operator's next step. disk is the error of this node's disk,
// or nil.
func adviceAfterFailedFetch(disk error, peerHasState bool) string {
	switch {
	case disk != nil:
		return fmt.Sprintf("fix this node's disk (%v), and keep the keyspace's other nodes running", disk)
	case peerHasState:
		return "a peer has the state, so keep the keyspace's other nodes running, and fix the cause of the error; " +
			"the transfer is retried within five minutes"
	}
	return "start the keyspace's other nodes; if all run and none has an intact state, use `flotilla keyspace restore`"
}

func (r *Repairer) fetchStateFrom(ctx context.Context, x *stateTransfer) error {
	defer r.stateTransfers.add(x)()
	if _, err := stateService.Call(ctx, r.cfg.Peers, x.peer, stateRequest{x.group, x.minIndex}); err != nil {
		return err
	}
	// the courier notifies the sender first
	ctx, cancel := context.WithTimeout(ctx, r.cfg.ElectionTimeout)
	defer cancel()
	select {
	case <-x.arrived:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// hasApplied reports whether the replica of group id at peer is in service and has come as far as
// minIndex.
func (r *Repairer) hasApplied(ctx context.Context, peer wire.NodeID, id wire.GroupID, minIndex wire.Index) bool {
	ctx, cancel := context.WithTimeout(ctx, r.cfg.ElectionTimeout)
	defer cancel()
	applied, err := r.cfg.Peers.AppliedAt(ctx, peer, id)
	return err == nil && applied >= minIndex
}

// ledElsewhere reports whether another node leads group id, which shows that the group has a
// majority without the replica here.
func (r *Repairer) ledElsewhere(ctx context.Context, id wire.GroupID) bool {
	return slices.ContainsFunc(r.cfg.Catalog.Entry(id).Members.Voters, func(peer wire.NodeID) bool {
		ctx, cancel := context.WithTimeout(ctx, r.cfg.ElectionTimeout)
		defer cancel()
		return peer != r.cfg.Self && r.cfg.Peers.LeadsAt(ctx, peer, id) == nil
	})
}

// OfferSnapshot is courier.Config.Offer.
func (r *Repairer) OfferSnapshot(ctx context.Context, m wire.Message) error {
	if x, _ := r.stateTransfers.of(m.Group); x != nil && x.peer == m.From && m.Index >= x.minIndex {
		if s, _ := r.cfg.Replicas.GroupStatus(m.Group); errors.Is(s.Err, multiraft.ErrNoState) {
			r.stateTransfers.expect(m.Group)
			return nil
		}
	}
	return r.cfg.Snapshots.OfferSnapshot(ctx, m)
}

// InstallSnapshot is courier.Config.Install. A fetched snapshot is restored when its replica
// starts again.
func (r *Repairer) InstallSnapshot(ctx context.Context, id wire.GroupID, s wire.Snapshot) error {
	if x, _ := r.stateTransfers.of(id); x != nil {
		syncutil.Notify(x.arrived)
		return nil
	}
	return r.cfg.Snapshots.InstallSnapshot(ctx, id, s)
}
