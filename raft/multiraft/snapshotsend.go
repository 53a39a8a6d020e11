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
var errNotAwaited = errors.New("the snapshot is not awaited any more")

// errStalled cancels a transfer that made no progress for too long; a new one replaces it.
var errStalled = errors.New("it made no progress for too long: another transfer takes its place")

// snapshotSend is one transfer of a snapshot to a follower. The worker owns it.
//
// A follower needs a snapshot if it lacks entries that the leader has compacted away. That goes as
// follows:
//
//  1. The group's Raft core reports the need. It repeats that every election timeout until it
//     is met.
//  2. startTransfers picks a stored snapshot that is recent enough, or has one made. It takes one
//     of the node's slots, which limit the number of transfers.
//  3. send gives the snapshot to the courier, which carries it in another goroutine and reports its
//     progress and its end back to the worker.
//  4. The transfer stays listed until the follower accepts entries again (cancelUnawaited). Until
//     then it holds back compaction, so that the entries after the snapshot are still there.
//
// A snapshot is either a file of its own, or a reference to the file in which the machine keeps its
// state. A reference becomes unreadable when the machine replaces that file.
type snapshotSend struct {
	to       wire.NodeID
	term     wire.Term  // in which the transfer began
	minIndex wire.Index // the log after this index is kept for the follower
	cancel   context.CancelCauseFunc
	// A transfer normally slows down to leave the disk to clients. It stops doing so once the log
	// has grown too far, which is when the running count of log bytes (logSizes.total) passes
	// urgentFrom.
	urgentFrom int64
}

// startTransfers starts transfers to the followers for which the core has asked for a snapshot in
// this turn. Each such need names the follower, the term, and the lowest snapshot index that will
// do. If all SnapshotSends slots are taken, a follower is skipped, and the core asks again within
// an election timeout.
func (w *worker) startTransfers(g *group) {
	needs := g.snaps.needs
	// The list is refilled in place with the needs that are postponed.
	g.snaps.needs = needs[:0]
	if w.e.cfg.Courier == nil || w.e.cfg.Snapshots == nil {
		return
	}

	term := g.core.Status().Term
	for i, need := range needs {
		// A postponed need may have outlasted its term, or the core may have repeated it.
		sameFollower := func(n raft.SnapshotNeed) bool { return n.Node == need.Node }
		if need.Term != term || slices.ContainsFunc(needs[i+1:], sameFollower) {
			continue
		}

		// A replica is reported as behind if it lacks the required index (behind.go). Raise that
		// index, so that this follower is.
		g.required.index = max(g.required.index, min(need.Index, g.snaps.applied))
		// false means that a reference will do as well as a file.
		state := w.e.newestReadable(g.id, false)
		// No snapshot is recent enough. The newest was damaged, or is a reference to a file that
		// the machine has replaced since.
		if state.Index == 0 || state.Index < need.Index {
			if !g.snaps.saving {
				w.takeSnapshot(g)
			}
			g.snaps.postpone(need)
			continue
		}

		for _, transfer := range g.snaps.sends {
			// An earlier transfer to this follower has failed or is silent. Cancel it, but keep it
			// listed, so that it holds back compaction until it is replaced.
			if transfer.to == need.Node {
				transfer.cancel(errStalled)
			}
		}

		urgent := g.id == wire.MetadataGroup || !slices.Contains(g.view.Load().members.Learners, need.Node)
		if w.e.beginSend(urgent) {
			w.send(g, need, state)
		}
	}
}

// postpone keeps need until the snapshot that is being made is there, so that it is sent
// immediately. It does so only if that snapshot may be a reference. A busy machine might replace
// its file before the core asks again, each time anew, and the follower would never get a snapshot.
func (s *snapshots) postpone(need raft.SnapshotNeed) {
	if s.saving && s.referable {
		s.needs = append(s.needs, need)
	}
}

// send starts a transfer. The caller has taken a slot with beginSend.
func (w *worker) send(g *group, need raft.SnapshotNeed, state wire.Snapshot) {
	// Give the slot back if the core refuses or panics. Once the courier has the transfer, its
	// callback gives the slot back.
	releaseSlot := true
	defer func() {
		if releaseSlot {
			w.e.endSend()
		}
	}()

	m, err := g.core.SendSnapshot(need.Node, state)
	if err != nil {
		return // the follower caught up, or the core wants a newer snapshot and will ask again
	}

	releaseSlot = false
	ctx, cancel := context.WithCancelCause(w.e.ctx)
	transfer := &snapshotSend{to: need.Node, term: need.Term, minIndex: need.Index, cancel: cancel}
	s := &g.snaps
	transfer.urgentFrom = w.urgentFrom(s, transfer.to, state.Index)
	s.sends = slices.DeleteFunc(s.sends, func(old *snapshotSend) bool { return old.to == need.Node })
	s.sends = append(s.sends, transfer)
	report := func(r raft.SnapshotReport) {
		g.w.inbox.enqueueTask(func(w *worker) { w.report(g, transfer, r) })
	}
	w.e.emit(SnapshotSending{Group: g.id, Peer: transfer.to, Index: state.Index})
	w.e.cfg.Courier.Send(ctx, m, need.Index, func() { report(raft.SnapshotProgress) }, func(err error) {
		w.e.endSend()
		g.w.inbox.enqueueTask(func(w *worker) { w.finishSend(g, transfer, state.Index, err) })
	})
}

// report tells the core about a transfer's progress. It ignores a transfer that is no longer
// listed, because the core would take the report for one about its replacement.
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
	s.compact = s.compact || len(s.sends) < n
}

// requestNewerSnapshot asks for a snapshot at a later index than any stored one. An idle group
// needs an empty entry for that.
func (w *worker) requestNewerSnapshot(g *group, core *raft.Core) {
	g.snaps.refresh(w.e, g)
	g.snaps.wantedAfter = g.snaps.newest
	// If the newest snapshot already includes every applied entry, a newer one needs a further
	// entry. Propose an empty one, unless uncommitted entries are on their way anyway.
	if st := core.Status(); g.snaps.wantedAfter >= g.handedOut && st.Last == st.Commit {
		// it fails if this node no longer leads, and then no snapshot is needed
		_, _, _ = core.ProposeEmpty()
	}
	w.takeSnapshot(g)
}

// isSnapshotUnusable reports whether sending this snapshot again is pointless: it is damaged here,
// or has arrived damaged twice.
func isSnapshotUnusable(err error) bool {
	refused, ok := errors.AsType[*snapshotstream.RefusedError](err)
	return errors.Is(err, snapshotstream.ErrCorrupt) || ok && refused.Reason == snapshotstream.ReasonQuarantined
}

// beginSend takes one of the node's SnapshotSends slots. It returns false if all are taken.
//
// A transfer is urgent here if it goes to a voter or is of group 0. After an urgent transfer has
// found no slot, the other transfers leave one free for a while, unless there is only one.
// Otherwise the urgent one would have to compete with the learners of hundreds of moving groups.
func (e *Engine) beginSend(urgent bool) bool {
	slots := int64(e.cfg.SnapshotSends)
	now := e.ticks.Load()
	if !urgent && now < e.urgentUntil.Load() {
		slots = max(slots-1, 1)
	}
	if e.sends.Add(1) > slots {
		e.endSend()
		if urgent { // the core asks again within one election timeout; two leave a margin
			e.urgentUntil.Store(now + 2*int64(e.cfg.electionTicks()))
		}
		return false
	}
	return true
}

func (e *Engine) endSend() { e.sends.Add(-1) }
