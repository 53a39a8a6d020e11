package multiraft

import (
	"context"
	"errors"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// errNotAwaited cancels a transfer whose follower has caught up, has left the group or has
// another leader.
var errNotAwaited = errors.New("the snapshot is no longer expected")

// errStalled cancels a transfer that made no progress for too long; a new one replaces it.
var errStalled = errors.New("it made no progress for too long: another transfer takes its place")

// snapshotSend is one transfer of a snapshot to a follower. Only the worker, the goroutine that
// runs the group, may use it.
//
// A follower needs a snapshot if it lacks entries that the leader has compacted away. It gets one
// as follows:
//
//  1. The group's Raft core reports the need, which is noted in g.snaps.needs. The core repeats it
//     every election timeout until it is met.
//  2. startTransfers picks a stored snapshot that is recent enough, or starts making one. It takes
//     one of the node's slots, which limit the number of transfers, or waits for one (sendSlots).
//  3. send gives the snapshot to the courier, which sends it in another goroutine. The courier
//     reports the progress and the result back to the worker.
//  4. The transfer stays listed in g.snaps.sends until the follower accepts entries again
//     (cancelUnawaited). Until then it holds back compaction, so that the entries after the
//     snapshot are still there.
//
// A snapshot is either a file of its own, or a reference to the file in which the state machine
// keeps its state. A reference becomes unreadable when the machine replaces that file.
//
// In this file, g.snaps is a group's bookkeeping of snapshots, and w.e is the node's Engine.
type snapshotSend struct {
	to       wire.NodeID
	term     wire.Term  // the term in which the transfer began
	minIndex wire.Index // the log after this index is kept for the follower
	cancel   context.CancelCauseFunc
	// urgentFrom is the point from which the transfer stops slowing down for the sake of clients,
	// because the log has grown too far meanwhile. It is compared with the total bytes ever
	// appended to the group's log (logSizes.total).
	urgentFrom int64
}

// startTransfers starts transfers to the followers for which the core has asked for a snapshot in
// this turn of the worker. Each such need names the follower, the term, and the lowest snapshot
// index that is acceptable.
func (w *worker) startTransfers(g *group) {
	needs := g.snaps.needs
	// The list is refilled in place with the needs that are postponed.
	g.snaps.needs = needs[:0]
	if w.e.cfg.Courier == nil || w.e.cfg.Snapshots == nil {
		return
	}

	term := g.core.Status().Term
	for i, need := range needs {
		// Skip a postponed need if its term has ended, or if the list has a newer need for the same
		// follower.
		sameFollower := func(n raft.SnapshotNeed) bool { return n.Node == need.Node }
		if need.Term != term || slices.ContainsFunc(needs[i+1:], sameFollower) {
			continue
		}

		w.meetNeed(g, need)
	}
}

// meetNeed starts a transfer to the follower that need names, if a snapshot and a slot are
// available. Without a slot, the follower is queued for one, and sendGranted goes on.
func (w *worker) meetNeed(g *group, need raft.SnapshotNeed) {
	// The group's status reports a replica as behind if it lacks the entry at g.required.index.
	// Raise that index, so that this follower is reported.
	g.required.index = max(g.required.index, min(need.Index, g.snaps.applied))

	const fileOnly = false
	snapshot := w.e.newestReadable(g.id, fileOnly)
	// If no readable snapshot is recent enough, make one. This happens if the newest snapshot was
	// damaged, or is a reference to a file that the machine has replaced since.
	if !satisfies(snapshot, need) {
		if g.snaps.copiesOnDemand() && !g.takeCopySlot(need) {
			return
		}
		g.snaps.demandCopy(need)
		if !g.snaps.saving {
			w.takeSnapshot(g)
		}
		g.snaps.postpone(need)
		return
	}

	// The follower may have to wait for a slot.
	g.keepCopy()
	g.keepCopySlot()

	// The core asks again, so an earlier transfer to this follower has failed or makes no progress.
	g.snaps.cancelStalled(need.Node)

	if w.e.sendSlots.take(g, need, g.isLearner(need.Node)) {
		w.send(g, need, snapshot)
	}
}

// isLearner reports whether node is a learner of g.
func (g *group) isLearner(node wire.NodeID) bool {
	return slices.Contains(g.view.Load().members.Learners, node)
}

// isAwaited reports whether g's core still waits for the snapshot that need asks for.
func (w *worker) isAwaited(g *group, need raft.SnapshotNeed) (awaited bool) {
	if !w.halted {
		w.withCore(g, func(core *raft.Core) { awaited = core.AwaitsSnapshot(need.Node, need.Term) })
	}
	return awaited
}

// grantSlot has g's worker use a slot for which need has waited.
func grantSlot(g *group, need raft.SnapshotNeed) {
	g.w.inbox.enqueueTask(func(w *worker) { w.sendGranted(g, need) })
}

// sendGranted starts the transfer for a need that has waited for its slot. It passes the slot on if
// the need has ended meanwhile, as when the follower has gone silent. It also does so if the
// snapshot has become unreadable. The core then asks again, and meetNeed makes a new one.
func (w *worker) sendGranted(g *group, need raft.SnapshotNeed) {
	const fileOnly = false
	snapshot := w.e.newestReadable(g.id, fileOnly)
	if !w.isAwaited(g, need) || !satisfies(snapshot, need) {
		w.e.sendSlots.release()
		return
	}
	w.withCore(g, func(*raft.Core) { w.send(g, need, snapshot) })
}

// satisfies reports whether snapshot exists and is recent enough for need.
func satisfies(snapshot wire.Snapshot, need raft.SnapshotNeed) bool {
	return snapshot.Index != 0 && snapshot.Index >= need.Index
}

// cancelStalled cancels an earlier transfer to a follower. The transfer stays listed, so that it
// holds back compaction until it is replaced.
func (s *snapshots) cancelStalled(to wire.NodeID) {
	for _, transfer := range s.sends {
		if transfer.to == to {
			transfer.cancel(errStalled)
		}
	}
}

// postpone keeps need until the snapshot that is being made (s.saving) is ready, so that the
// transfer then starts immediately. It does so only if that snapshot may be a reference
// (s.referable). Otherwise it drops need, and the core repeats it later.
//
// A reference cannot wait for that repetition. A busy machine might replace its file first every
// time, and the follower would never get a snapshot.
func (s *snapshots) postpone(need raft.SnapshotNeed) {
	if s.saving && s.referable {
		s.needs = append(s.needs, need)
	}
}

// send starts a transfer. The caller holds a slot.
func (w *worker) send(g *group, need raft.SnapshotNeed, snapshot wire.Snapshot) {
	// Give the slot back if the core refuses or panics. Once the courier has the transfer, its
	// callback gives the slot back.
	releaseSlot := true
	defer func() {
		if releaseSlot {
			w.e.sendSlots.release()
		}
	}()

	m, err := g.core.SendSnapshot(need.Node, snapshot)
	if err != nil {
		return // the follower caught up, or the core wants a newer snapshot and will ask again
	}

	releaseSlot = false
	g.releaseCopySlot()
	ctx, cancel := context.WithCancelCause(w.e.ctx)
	transfer := &snapshotSend{to: need.Node, term: need.Term, minIndex: need.Index, cancel: cancel}
	s := &g.snaps
	transfer.urgentFrom = w.urgentFrom(s, transfer.to, snapshot.Index)
	s.cancelStalled(need.Node)
	s.sends = slices.DeleteFunc(s.sends, func(old *snapshotSend) bool { return old.to == need.Node })
	s.sends = append(s.sends, transfer)
	report := func(r raft.SnapshotReport) {
		g.w.inbox.enqueueTask(func(w *worker) { w.report(g, transfer, r) })
	}
	w.e.emit(SnapshotSending{Group: g.id, Peer: transfer.to, Index: snapshot.Index})
	w.e.cfg.Courier.Send(ctx, m, need.Index, func() { report(raft.SnapshotProgress) }, func(err error) {
		if err == nil {
			w.e.sendSlots.release()
		} else {
			w.e.sendSlots.rest()
		}
		g.w.inbox.enqueueTask(func(w *worker) { w.finishSend(g, transfer, snapshot.Index, err) })
	})
}

// report tells the core about a transfer's progress or result. It ignores a transfer that is no
// longer listed, because the core would attribute the report to the transfer that has replaced it.
func (w *worker) report(g *group, transfer *snapshotSend, r raft.SnapshotReport) {
	if slices.Contains(g.snaps.sends, transfer) {
		g.snaps.followerCatchingUp = r != raft.SnapshotFailed
		w.withActiveCore(g, func(core *raft.Core) { core.ReportSnapshot(transfer.to, transfer.term, r) })
	}
}

// finishSend handles the end of a transfer. The transfer stays listed, because the follower counts
// as caught up only when it acknowledges that its log has moved to the snapshot.
func (w *worker) finishSend(g *group, transfer *snapshotSend, index wire.Index, err error) {
	transfer.cancel(nil)
	w.e.emit(SnapshotSent{Group: g.id, Peer: transfer.to, Index: index, Err: err})
	// There is nobody to tell if the node's log has failed or the replica has stopped.
	if w.halted || g.core == nil {
		return
	}

	report := raft.SnapshotSent
	switch {
	case err == nil:
		w.e.stats.snapshotsSent.Add(1)
	case g.stillInstalling(err):
		report = raft.SnapshotProgress
	default:
		report = raft.SnapshotFailed
	}

	w.report(g, transfer, report)
	if isSnapshotUnusable(err) {
		w.withActiveCore(g, func(core *raft.Core) { w.requestNewerSnapshot(g, core) })
	}
}

// stillInstalling reports whether err says that the receiver is still installing an earlier
// snapshot. That counts as progress. Otherwise the leader would compact its log during a long
// install, and a follower under load would need one snapshot after another.
func (g *group) stillInstalling(err error) bool {
	refusal, ok := errors.AsType[*wire.Error](err)
	return ok && refusal.Code == wire.CodeOverloaded && refusal.Group == g.id
}

// cancelUnawaited cancels the transfers that the core no longer waits for, and allows the
// compaction that they held back.
func (s *snapshots) cancelUnawaited(core *raft.Core) {
	n := len(s.sends)
	s.sends = slices.DeleteFunc(s.sends, func(transfer *snapshotSend) bool {
		if core.AwaitsSnapshot(transfer.to, transfer.term) {
			return false
		}
		transfer.cancel(errNotAwaited)
		return true
	})
	// If a transfer was removed, try to compact the log in the next turn.
	s.compact = s.compact || len(s.sends) < n
}

// requestNewerSnapshot starts making a snapshot whose index is higher than that of any stored
// snapshot. In an idle group it proposes an empty entry, so that there is a higher index.
func (w *worker) requestNewerSnapshot(g *group, core *raft.Core) {
	g.snaps.refresh(w.e, g)
	g.snaps.wantedAfter = g.snaps.newest
	// g.handedOut is the last entry that was handed out to be applied. If the newest snapshot
	// already includes that entry, a newer snapshot needs a further entry. Propose an empty one,
	// unless uncommitted entries are on their way anyway.
	if st := core.Status(); g.snaps.wantedAfter >= g.handedOut && st.Last == st.Commit {
		// it fails if this node no longer leads, and then no snapshot is needed
		_, _, _ = core.ProposeEmpty()
	}
	w.takeSnapshot(g)
}

// isSnapshotUnusable reports whether sending this snapshot again is pointless. That is so if the
// local file is damaged, or if the receiver has quarantined the snapshot because it arrived
// damaged twice.
func isSnapshotUnusable(err error) bool {
	refused, ok := errors.AsType[*snapshotstream.RefusedError](err)
	return errors.Is(err, snapshotstream.ErrCorrupt) || (ok && refused.Reason == snapshotstream.ReasonQuarantined)
}
