package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// MayRefer reports whether a snapshot may be a reference to the machine's file instead of a full
// copy. It implements multiraft.Config.MayRefer.
//
// If the file is damaged, a replica with only a reference has lost its state, although it still has
// its log. It must then fetch the state from a peer (see fetchState). So snapshots are full copies
// where no peer could help, which is if the catalog wants only one voter for the group.
func (r *Repairer) MayRefer(id wire.GroupID) bool {
	return r.cfg.Catalog.IsReferable(id) && len(r.cfg.Catalog.Entry(id).Voters) > 1
}

// Fetching returns, sorted, the groups whose replica on this node has lost its state and expects to
// receive the state of a peer.
func (r *Repairer) Fetching() []wire.GroupID { return r.statelessWhere((*fetchStatus).isExpected) }

// PeersBehind returns, sorted, the groups whose replica on this node has lost its state, and has
// found only peers whose state is too old to repair it.
func (r *Repairer) PeersBehind() []wire.GroupID {
	return r.statelessWhere(func(status *fetchStatus) bool { return status.peersBehind && !status.isExpected() })
}

func (r *Repairer) statelessWhere(matches func(*fetchStatus) bool) []wire.GroupID {
	return slices.DeleteFunc(r.stateTransfers.groupsWhere(matches), func(id wire.GroupID) bool {
		s, _ := r.cfg.Replicas.GroupStatus(id)
		return !errors.Is(s.Err, multiraft.ErrNoState)
	})
}

// FetchFailed reports whether this node has failed to get the state of group id from any peer, and
// no peer seems to be sending it.
func (r *Repairer) FetchFailed(id wire.GroupID) bool { return r.stateTransfers.hasFetchFailed(id) }

// Transferring reports whether this node is fetching or serving the state of group id.
func (r *Repairer) Transferring(id wire.GroupID) bool {
	_, found := r.stateTransfers.lookUp(id)
	return found
}

// newestFullCopy returns the index of this node's newest snapshot of group id that is a full copy
// and not a reference, or 0 if there is none. continued reports whether the local log has no gap
// after that index.
func (r *Repairer) newestFullCopy(id wire.GroupID) (at wire.Index, continued bool) {
	file, _, _ := r.cfg.SnapshotReader.Newest(id)
	first, _ := r.cfg.LogBounds(id)
	return file.Index, file.Index+1 >= first
}

// fetchState makes one attempt to get a snapshot of group id from a peer, for a replica that has
// lost its state. The snapshot must be recent enough for the local log to continue from it. If no
// peer sends one, attempt says how far the fetch came.
//
// It asks the other members in turn, and skips any that does not report such a state:
//
//  1. fetchStateFrom registers a stateTransfer, and sends the request.
//  2. The peer does not put the snapshot into its reply, but sends it as a leader sends any
//     snapshot.
//  3. So the snapshot arrives through OfferSnapshot and InstallSnapshot below. They recognize it by
//     the stateTransfer, and keep it from the engine, which runs the Raft groups and handles
//     ordinary snapshots.
//
// r.stateTransfers also keeps track of whether the state is "expected", that is, whether it seems
// to be on its way. Fetching and FetchFailed report that.
func (r *Repairer) fetchState(ctx context.Context, id wire.GroupID) (attempt failedFetch, _ error) {
	// A usable snapshot may be here already, if it arrived after the last attempt had ended.
	if at, ok := r.newestFullCopy(id); ok && at > 0 {
		r.stateTransfers.expect(id)
		return attempt, nil
	}

	began := time.Now()
	first, _ := r.cfg.LogBounds(id)
	// Staged returns the header of a partly received snapshot, and the number of its bytes that
	// have arrived. Note both, to tell afterwards whether this attempt made progress.
	partBefore, bytesBefore, _ := r.cfg.Staged(id)
	failures := []error{errors.New("no other replica has sent its state")}
	var someIsBehind, someIsRecent bool
	for _, peer := range r.cfg.Catalog.Entry(id).Members.Members() {
		if peer == r.cfg.Self {
			continue
		}
		// The log begins at first, so the snapshot must reach at least the entry before that.
		if err := r.checkApplied(ctx, peer, id, first-1); err != nil {
			failures = append(failures, fmt.Errorf("node %d: %w", peer, err))
			someIsBehind = someIsBehind || wire.CodeOf(err) == wire.CodeNotApplied
			continue
		}
		someIsRecent = true

		// A peer is silent while it prepares its snapshot. So if it does not refuse soon, the state
		// counts as expected.
		r.stateTransfers.recordRequest(id, r.cfg.ElectionTimeout)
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
		// CodeConflict means that the peer withholds its state, because that state was found to
		// differ from another replica's. Such a peer does not count as having the state.
		attempt.peerHadState = attempt.peerHadState || wire.CodeOf(err) != wire.CodeConflict
		failures = append(failures, fmt.Errorf("node %d: %w", peer, err))
	}

	// Only received bytes count as progress: more bytes of the same snapshot, or any bytes of
	// another one. A peer's offer of a snapshot does not count, because this node may have refused
	// it for lack of space, and will do so again.
	part, bytes, _ := r.cfg.Staged(id)
	attempt.took = time.Since(began)
	attempt.peersBehind = someIsBehind && !someIsRecent
	attempt.progressed = bytes > 0 && (part.ID != partBefore.ID || bytes > bytesBefore)
	attempt.resumed = attempt.progressed && part.ID == partBefore.ID
	attempt.backoff = r.stateTransfers.recordFailure(id, attempt, r.cfg.ElectionTimeout)
	return attempt, errors.Join(failures...)
}

// adviceAfterFailedFetch returns the text that tells the operator what to do next. disk is the
// error of this node's disk, or nil.
func adviceAfterFailedFetch(disk error, peerHasState, isKeyspace bool) string {
	noun, restore := "group", "restore a backup"
	if isKeyspace {
		noun, restore = "keyspace", "use `flotilla keyspace restore`"
	}
	switch {
	case disk != nil:
		return fmt.Sprintf("fix this node's disk (%v), and keep the %s's other nodes running", disk, noun)
	case peerHasState:
		return "a peer has the state, so keep the " + noun + "'s other nodes running, and fix the cause of the error; " +
			"the transfer is retried within five minutes"
	}
	return "start the " + noun + "'s other nodes; " +
		"if all run and none has an intact state that is recent enough, " + restore
}

// fetchStateFrom asks one peer for its state, and waits until the snapshot has arrived.
func (r *Repairer) fetchStateFrom(ctx context.Context, transfer *stateTransfer) error {
	unregister := r.stateTransfers.add(transfer)
	defer unregister()
	request := stateRequest{Group: transfer.group, MinIndex: transfer.minIndex}
	if _, err := stateService.Call(ctx, r.cfg.Peers, transfer.peer, request); err != nil {
		return err
	}
	// The peer replies when it has sent the snapshot. That can be just before InstallSnapshot is
	// called on this node, so wait briefly for that call.
	ctx, cancel := context.WithTimeout(ctx, r.cfg.ElectionTimeout)
	defer cancel()
	select {
	case <-transfer.arrived:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// checkApplied returns nil if the replica of group id at peer is in service and has applied the log
// at least up to minIndex. It waits long, because a slow peer may be the only one with the state.
func (r *Repairer) checkApplied(ctx context.Context, peer wire.NodeID, id wire.GroupID, minIndex wire.Index) error {
	ctx, cancel := context.WithTimeout(ctx, transferElections*r.cfg.ElectionTimeout)
	defer cancel()
	applied, err := r.cfg.Peers.AppliedAt(ctx, peer, id)
	if err == nil && applied < minIndex {
		return notApplied(id, applied, minIndex)
	}
	return err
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

// OfferSnapshot decides whether to accept the snapshot that m offers. It accepts the one that this
// node is fetching for a replica without a state, and leaves all others to the engine. It
// implements courier.Config.Offer.
func (r *Repairer) OfferSnapshot(ctx context.Context, m wire.Message) error {
	transfer, _ := r.stateTransfers.lookUp(m.Group)
	if transfer != nil && transfer.peer == m.From && m.Index >= transfer.minIndex {
		if s, _ := r.cfg.Replicas.GroupStatus(m.Group); errors.Is(s.Err, multiraft.ErrNoState) {
			r.stateTransfers.expect(m.Group)
			return nil
		}
	}
	return r.cfg.Snapshots.OfferSnapshot(ctx, m)
}

// InstallSnapshot is called when a snapshot has arrived. It hands the snapshot to the engine,
// unless this node was fetching it: a fetched snapshot is restored when its replica starts again.
// It implements courier.Config.Install.
func (r *Repairer) InstallSnapshot(ctx context.Context, id wire.GroupID, s wire.Snapshot) error {
	if transfer, _ := r.stateTransfers.lookUp(id); transfer != nil {
		syncutil.Notify(transfer.arrived)
		return nil
	}
	return r.cfg.Snapshots.InstallSnapshot(ctx, id, s)
}
