package multiraft

import (
	"context"
	"errors"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/throttle"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// installation is a request to install a snapshot, which has been received and stored, into this
// replica. It is immutable. onDone gets the result.
//
// A replica that is too far behind to catch up from the log gets a snapshot. Two goroutines take
// part: the worker, which runs the group's Raft core, and an applier, which runs its machine.
//  1. A peer announces the snapshot, and the worker asks the core whether it is needed
//     (handleSnapshotOffer).
//  2. Once the snapshot is stored, the worker tells the core to hand out no more entries
//     (beginInstall).
//  3. The applier restores the machine from the snapshot (install).
//  4. The worker has the log continue after the snapshot (finishInstall).
//
// These fields are used throughout:
//   - g.fault is the error that has put the replica out of service, or nil. g.quarantine sets it.
//     g.core is nil while the replica is out of service.
//   - w.halted says that the node's log has failed permanently.
//   - g.snaps.machine is the group's machine if it supports snapshots, and otherwise nil.
//   - g.handedOut is the index of the last entry that the worker has passed to the appliers.
//
// snapshotstream/DESIGN.md describes the whole transfer.
type installation struct {
	state  wire.Snapshot
	onDone func(error)
}

// OfferSnapshot asks whether to receive the snapshot that a peer announces with the MsgSnapshot m.
// It returns nil to accept. It returns a *wire.Error if the replica does not need the snapshot, is
// installing another one, or is out of service.
func (e *Engine) OfferSnapshot(ctx context.Context, m wire.Message) error {
	return e.await(ctx, m.Group, func(onDone func(error)) { e.offerSnapshot(m, onDone) })
}

// offerSnapshot is OfferSnapshot with a callback, which must not block.
func (e *Engine) offerSnapshot(m wire.Message, onDone func(error)) {
	g, err := e.servingGroup(m.Group)
	if err == nil && (m.Type != wire.MsgSnapshot || m.To != e.cfg.Self || m.From == e.cfg.Self) {
		e.stats.foreign.Add(1)
		err = g.errorf(wire.CodeBadRequest, "the message that precedes a snapshot is not addressed "+
			"to node %d", e.cfg.Self)
	}
	if err != nil {
		onDone(err)
		return
	}
	e.enqueueTask(g.id, onDone, func(w *worker) { w.handleSnapshotOffer(g, m, onDone) })
}

// servingGroup returns group id if it is in service.
func (e *Engine) servingGroup(id wire.GroupID) (*group, error) {
	g, err := e.group(id)
	if err != nil {
		return nil, err
	}
	if fault := g.fault.Load(); fault != nil {
		return nil, fault
	}
	return g, nil
}

func (g *group) noSnapshotsError() *wire.Error {
	return g.errorf(wire.CodeBadRequest, "its state machine takes no snapshots")
}

// handleSnapshotOffer is the worker's part of OfferSnapshot. It asks the core whether it wants the
// snapshot, and passes the answer to onDone.
func (w *worker) handleSnapshotOffer(g *group, m wire.Message, onDone func(error)) {
	if w.halted || g.core == nil {
		onDone(g.outOfServiceError())
		return
	}

	wanted := false
	w.withActiveCore(g, func(*raft.Core) { wanted = w.announceSnapshot(g, &m) })
	if g.snaps.machine == nil {
		// The machine cannot restore snapshots. If the replica needs one, it can never catch up, so
		// take it out of service.
		if wanted {
			g.quarantine(errNoRestore)
		}
		onDone(g.noSnapshotsError())
		return
	}

	// Refuse a second snapshot during an install. CodeOverloaded tells the sender that this replica
	// is making progress, so the sender keeps the log entries that the replica will need next
	// (group.stillInstalling).
	if g.snaps.installing != nil {
		onDone(g.errorf(wire.CodeOverloaded, "an earlier snapshot is being installed"))
		return
	}
	if !wanted {
		onDone(g.errorf(wire.CodeNotApplied, "node %d does not need the snapshot at %d", w.e.cfg.Self, m.Index))
		return
	}
	// A replica that awaits a snapshot must count as behind its group. A replica counts as behind
	// until it has applied g.required.index, which normally comes from the leader. That may not
	// have arrived, so require at least the next entry, which the replica can only get through the
	// snapshot.
	g.required.index = max(g.required.index, g.handedOut+1)
	onDone(nil)
}

// announceSnapshot gives the announcement m to g's core, and reports whether the core wants the
// snapshot.
func (w *worker) announceSnapshot(g *group, m *wire.Message) (wanted bool) {
	core := g.core
	if !m.Relayed() {
		return w.stepCore(g, m) && core.WantsSnapshot(m.Index)
	}
	// A relayed snapshot comes from a node that does not lead, and only passes on committed state.
	// Only group 0 accepts one.
	if g.id != wire.MetadataGroup {
		return false
	}
	return core.AnnounceCommitted(*m) == nil && core.WantsSnapshot(m.Index)
}

// outOfServiceError returns the replica's fault, or else the error for a halted log.
func (g *group) outOfServiceError() *wire.Error {
	if fault := g.fault.Load(); fault != nil {
		return fault
	}
	return g.haltedError()
}

// InstallSnapshot installs snapshot s of group id, which must be complete and durable in the store.
// It returns nil once the machine has restored the snapshot. The log's switch to the snapshot may
// not be on disk yet then. It also returns nil if the snapshot is no longer needed.
//
// Errors are *wire.Error. A failed install leaves the replica unchanged or quarantined. If ctx
// ends, the install goes on.
func (e *Engine) InstallSnapshot(ctx context.Context, id wire.GroupID, s wire.Snapshot) error {
	return e.await(ctx, id, func(onDone func(error)) { e.installSnapshot(id, s, onDone) })
}

// installSnapshot is InstallSnapshot with a callback, which must not block.
func (e *Engine) installSnapshot(id wire.GroupID, s wire.Snapshot, onDone func(error)) {
	g, err := e.servingGroup(id)
	if err == nil && g.snaps.machine == nil { // safe to read: it never changes
		err = g.noSnapshotsError()
	}
	if err != nil {
		onDone(err)
		return
	}
	e.enqueueTask(id, onDone, func(w *worker) {
		w.beginInstall(g, &installation{state: s, onDone: onDone})
	})
}

// beginInstall queues the restore behind the entries already handed to the machine. The core hands
// out no more until the install ends (invariant I18 of package raft).
func (w *worker) beginInstall(g *group, inst *installation) {
	if w.halted || g.core == nil {
		inst.onDone(g.outOfServiceError())
		return
	}
	// If the core panics, withActiveCore recovers, and err keeps this value.
	err := error(g.errorf(wire.CodeQuarantined, "the core failed"))
	w.withActiveCore(g, func(core *raft.Core) { err = core.BeginInstall(inst.state) })
	switch {
	case errors.Is(err, raft.ErrSnapshotOld):
		inst.onDone(nil)
	case err != nil:
		inst.onDone(&wire.Error{Code: wire.CodeNotApplied, Group: g.id, Cause: err})
	default:
		g.snaps.installing = inst
		w.e.appliers.submit(applyJob{g: g, install: inst})
	}
}

// install is the applier's part of an installation. It restores the machine before it advances the
// applied index, so whoever has waited for that index finds the data. It returns an error only if
// the machine is unusable. Any other failure is passed to finishInstall.
func (a *applier) install(g *group, inst *installation) error {
	crashpoint.Here(crashpoint.InstallBegun)
	// The machine may still be writing a snapshot of its own in the background (a freeze). Wait
	// for that.
	g.apply.awaitFreeze()
	if fault := g.fault.Load(); fault != nil { // that freeze may have failed
		return fault
	}

	// Keep concurrent queries away from the machine during the restore.
	release := g.excludeReaders()
	defer release()
	// Record durably that a restore begins, so that the start after a crash knows of it.
	err := a.e.recordRestore(g.snaps.machine, g.id, RestoreNote{Index: inst.state.Index, Term: inst.state.Term})
	if err == nil {
		err = a.e.loadYielding(g, &inst.state)
	}

	// A *restoreError says that the machine has failed in the middle of the restore, so that its
	// state is undefined.
	if _, broken := errors.AsType[*restoreError](err); broken {
		g.quarantine(err) // do this before release lets readers see that state
		return err
	}
	if err == nil {
		crashpoint.Here(crashpoint.InstallRestored)
		g.commit.Store(max(g.commit.Load(), uint64(inst.state.Index)))
		a.e.claims.skip(g, inst.state.Index)
		g.apply.term.Store(uint64(inst.state.Term))
		g.applied.Store(uint64(inst.state.Index))
		g.apply.lastCommand.Store(uint64(inst.state.Index))
		g.durableApplied.Store(uint64(inst.state.Index))
	}
	g.w.inbox.enqueueTask(func(w *worker) { w.finishInstall(g, inst, err) })
	return nil
}

// loadYielding restores g's machine from the snapshot s. If Config.YieldInstalls is set, the
// restore of a data group pauses between chunks while clients keep the node busy.
func (e *Engine) loadYielding(g *group, s *wire.Snapshot) error {
	var duty *throttle.Duty // a nil duty never pauses
	if e.cfg.YieldInstalls && g.id != wire.MetadataGroup {
		duty = throttle.NewDuty(e.Yielding)
	}
	return e.load(g.snaps.machine, g.id, s, func(bytes int) error {
		duty.Record(e.ctx, bytes)
		return e.stopReason(g)
	})
}

// finishInstall is the worker's part after the restore. If err is not nil, the machine is
// unchanged.
func (w *worker) finishInstall(g *group, inst *installation, err error) {
	if g.snaps.installing != inst || g.core == nil {
		return // the replica has stopped meanwhile, which has answered the caller
	}
	g.snaps.installing = nil
	if err != nil {
		w.withActiveCore(g, func(core *raft.Core) { core.AbandonInstall() })
		w.e.emit(SnapshotFailed{Group: g.id, Err: err})
		inst.onDone(&wire.Error{
			Code:   wire.CodeStorage,
			Group:  g.id,
			Cause:  err,
			Detail: "the snapshot was not installed",
		})
		return
	}

	// err keeps this value if the core panics or fails.
	err = g.errorf(wire.CodeQuarantined, "the core failed")
	w.withActiveCore(g, func(core *raft.Core) {
		core.Installed()
		if core.Err() == nil {
			w.advanceToSnapshot(g, &inst.state)
			err = nil
		}
	})
	inst.onDone(err)
}

// advanceToSnapshot advances the worker's state of g to the installed snapshot s.
func (w *worker) advanceToSnapshot(g *group, s *wire.Snapshot) {
	g.handedOut, g.appliedTerm = s.Index, s.Term
	// After a start, the replica counts as replaying its log until it has applied replayTo. If the
	// old log had entries beyond s, they were never committed, so do not wait for them.
	g.replayTo.Store(min(g.replayTo.Load(), uint64(s.Index)))
	g.pending.advanceToSnapshot(g, s.Index, s.Term)
	if g.promotionIndex != 0 && s.Index >= g.promotionIndex {
		// A learner's promotion was under way. The snapshot includes the index of its entry, so the
		// promotion is decided.
		g.promotionIndex = 0
	}
	// If the snapshot has a newer membership, publish it in g.view, the copy that other
	// goroutines read.
	if v := *g.view.Load(); s.Membership.Index > v.members.Index {
		v.members = s.Membership
		g.publish(&v)
		w.e.emit(MembershipChanged{Group: g.id, Membership: s.Membership})
	}
	g.snaps.begin(w.e, g, s.Index)
	w.e.stats.snapshotsInstalled.Add(1)
	w.e.emit(SnapshotInstalled{Group: g.id, Snapshot: *s})
	w.e.checkReady(g)
}

// begin restarts the count of the bytes that the log has gained since the last snapshot, which
// decides when the next one is due. applied is the machine's applied index. begin is called when a
// replica starts, and after an install.
func (s *snapshots) begin(e *Engine, g *group, applied wire.Index) {
	s.refresh(e, g)
	g.keepCopy()
	s.applied = applied
	// A machine that keeps its state on disk may start with entries applied beyond its last
	// snapshot. Their size is unknown, so estimate it from their number. base is the index of that
	// snapshot, which is normally s.newest. But a snapshot that only referred to the machine's file
	// is forgotten at a restart. The log was shortened after that snapshot, so its first index then
	// serves as an estimate.
	first, _ := e.cfg.Log.Bounds(g.id)
	base := min(applied, max(s.newest, first-1))
	uncounted := int64(applied-base) * uncountedEntryBytes
	s.log.start(base, applied, uncounted)
	s.bytesSinceLast, s.age = uncounted, nil
}

// advanceToSnapshot fails the pending proposals that an installed snapshot at index and term has
// overtaken. The outcome of a proposal up to that index is unknown, because the snapshot does not
// say which entries it includes. A proposal beyond that index, but from an earlier term, can
// never commit.
func (q *pendingQueue) advanceToSnapshot(g *group, index wire.Index, term wire.Term) {
	for q.len() > 0 {
		p := q.entries[q.head]
		if p.index > index && p.term >= term {
			return
		}
		why := g.errorf(wire.CodeUnknownOutcome, "a snapshot has replaced the log entries that would show its outcome")
		if p.index > index {
			why = g.errorf(wire.CodeNotApplied, "another leader's entry took its place")
		}
		q.failFirst(why)
	}
}
