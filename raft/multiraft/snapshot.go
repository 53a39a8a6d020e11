package multiraft

import (
	"context"
	"fmt"
	"math"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// snapshots is the state of a group's snapshots and log compaction. The worker owns it.
//
// The log must not grow for ever, so the machine's state is saved from time to time and the log
// before it is dropped. Only its newest part, the tail, is kept, so that a follower that lags a
// little needs no snapshot. A snapshot is either a file with a copy of the state, or a reference to
// the file in which a machine on disk keeps its state anyway (snapshotrefer.go).
//
// A snapshot comes due as the log grows (snapshotDue), or is requested (MakeSnapshot). An applier,
// the goroutine that runs the machine, then freezes the state: it takes an unchanging view of it
// between two entries. That view is saved in the background, and finishSave handles the result.
//
// Saving, sending and installing a state can each take minutes, and the worker must not wait. So it
// only starts them and records here what is in progress; other goroutines do the work and report
// back through the inbox. Work that cannot start yet is recorded too, and tick tries it again.
// DESIGN.md has a state diagram of the flags.
//
// Invariants:
//
//   - A snapshot is begun only when the group is free (canStart): none is being made or installed,
//     and no backoff follows a failure. Only referInstead does not wait for the backoff.
//   - The log is never compacted beyond the indexes newest and applied, so snapshot and log
//     together give the whole state. If the snapshot is a reference, that is true only while the
//     machine has its file.
//   - Each caller in requests, and the caller of an install, is answered once, at the latest by
//     drop when the replica stops.
//   - While tick has something to do or to wait for, the group is ticked even in its sleep
//     (needsNoTicks).
type snapshots struct {
	machine Snapshotter // nil if the group makes no snapshots; it never changes

	// What is stored, and how far the log has grown beyond it. These decide when a snapshot is due.
	newest         wire.Index // the index of the newest stored snapshot, 0 for none
	bytes          int64      // the size of its state
	bytesSinceLast int64      // bytes of log since a snapshot last came due by size
	age            *logAge    // nil until the log has had minSnapshotBytes or a snapshot

	// Making a snapshot, which may be a reference (snapshotrefer.go).
	requests []snapshotRequest // waiting callers of MakeSnapshot
	// if not 0, wanted stays set until a snapshot is beyond this index
	wantedAfter wire.Index
	// missedFor is not 0 if a snapshot came due while canStart was false. It then counts, from 1,
	// the ticks since the machine was last given an entry. After an election timeout, tick clears
	// it and sets wanted.
	missedFor   int32
	backoff     uint16 // ticks until the next try after a failure
	saving      bool   // a state is being frozen or written
	wanted      bool   // a snapshot is to be made as soon as canStart allows
	referable   bool   // the group allows references (GroupConfig.Referable)
	isReference bool   // the newest snapshot is a reference
	understated bool   // the machine has called a large state small (learnSize)
	copyKeptFor uint8  // election timeouts until a spare copy is removed (snapshotcopy.go)
	copySlotFor uint8  // election timeouts until the copy slot is given back (copyslots.go)

	// Compacting the log (compaction.go).
	compact            bool  // try to compact in the next turn
	followerCatchingUp bool  // a transfer is in progress, or its follower is still behind
	compactIn          uint8 // ticks until compact is set again, 0 for never
	// applied is the applied index that the core has been told. It lags behind group.applied.
	applied wire.Index
	log     logSizes // how many bytes of log follow an index

	// Transfers to followers (snapshotsend.go) and from the leader (snapshotinstall.go).
	//
	// needs lists the followers for which the core has asked for a snapshot in this turn, and the
	// postponed ones.
	needs      []raft.SnapshotNeed
	sends      []*snapshotSend // one per follower at most; each holds back compaction
	installing *installation   // nil unless an install is in progress
}

// logAge records when a snapshot last came due, so that dueByAge can tell how old the log is.
type logAge struct {
	// index is the entry after which a snapshot last came due. total is the running count of log
	// bytes (logSizes.total) at that moment, and tick is the engine's tick.
	index       wire.Index
	total, tick int64
	// agedOut is the index up to which entries are too old to be kept as the tail.
	agedOut wire.Index
}

// snapshotRequest is a call of MakeSnapshot that waits for its snapshot.
type snapshotRequest struct {
	minIndex wire.Index // any snapshot at this index or later will do
	file     bool       // the snapshot must be a file, and not a reference
	onDone   func(wire.Snapshot, error)
}

// snapshotDue is called for each entry that is handed to the machine. It counts the entry's bytes,
// and reports whether to take a snapshot right after it. A snapshot is due whenever the log has
// grown by a threshold of bytes. This rule uses no clock, so all replicas take their snapshots at
// the same indexes. A new leader therefore has the snapshot that the old leader was sending, and
// can resume the transfer. Only a small state also gets snapshots by the clock (dueByAge).
func (w *worker) snapshotDue(g *group, e *wire.Entry) bool {
	s := &g.snaps
	size := int64(e.Size())
	if s.machine == nil {
		return false
	}
	// s.log notes the log's size at some indexes, its checkpoints. It adds one each time the log
	// has grown by a fixed fraction of the tail's size. add then returns true, and a compaction may
	// be able to drop the oldest part of the tail.
	if s.log.add(e.Index, size, w.tailBytes(s)/checkpointsPerTail) {
		s.compact = true
	}

	s.bytesSinceLast += size
	s.missedFor = min(s.missedFor, 1)
	if s.bytesSinceLast < w.snapshotThreshold(s) {
		return w.dueByAge(s, e.Index)
	}

	s.bytesSinceLast = 0
	s.age = &logAge{index: e.Index, total: s.log.total, tick: w.e.ticks.Load()}
	// If no snapshot can start now, skip this one, because a delayed snapshot would be at another
	// index than those of the other replicas. tick makes up for it once the machine gets no more
	// entries.
	if !s.canStart() {
		s.missedFor = 1
		return false
	}
	s.missedFor = 0
	return true
}

// snapshotThreshold returns by how many bytes the log must grow before the next snapshot is due.
//
// On a node with many groups the threshold shrinks (bytesPerGroup), to bound the sum of their logs.
// For a large state it grows to at least 1/share of the state's size, so that the cost of snapshots
// stays in proportion to the writes. With a share of 4, a state of 4 GiB is saved again after 1 GiB
// of log. It grows only by doubling, so that replicas which know slightly different sizes of the
// state still arrive at the same threshold.
func (w *worker) snapshotThreshold(s *snapshots) int64 {
	threshold := w.bytesPerGroup(w.e.cfg.SnapshotBytes, minSnapshotBytes)
	share := int64(stateShare)
	if s.isReference {
		share = referredShare
	}
	for threshold < s.bytes/share {
		threshold *= 2
	}
	return threshold
}

// dueByAge reports whether a snapshot is due after the entry at index, because the log is old and
// much larger than the state. Without this rule, the log of a group with few writes would grow for
// days, to hundreds of times its state. After such a snapshot, the log is kept only back to the
// previous snapshot.
//
// Replicas take these snapshots at different indexes, so a transfer cannot be resumed by a new
// leader. That costs little with so small a state. bytesSinceLast goes on counting, so the replicas
// still agree on the snapshots that are due by size.
//
// The rule is off if the configuration asks for more log than the default, because a program that
// does so may want to read old commands from the log.
func (w *worker) dueByAge(s *snapshots, index wire.Index) bool {
	if cfg := &w.e.cfg; cfg.SnapshotBytes > defaultSnapshotBytes || cfg.TailBytes > defaultTailBytes {
		return false
	}
	// The log's age is measured from when it first has minSnapshotBytes.
	if s.age == nil {
		if s.log.total >= minSnapshotBytes {
			s.age = &logAge{tick: w.e.ticks.Load()}
		}
		return false
	}
	// Since the last snapshot, the log must have grown to several times the size of the state, and
	// enough time must have passed.
	if s.log.total-s.age.total < max(minSnapshotBytes, stateShare*s.bytes) {
		return false
	}

	now := w.e.ticks.Load()
	if now-s.age.tick < int64(logAgeElections*w.e.cfg.electionTicks()) || !s.canStart() {
		return false
	}
	*s.age = logAge{index: index, total: s.log.total, tick: now, agedOut: s.age.index}
	return true
}

// takeSnapshot asks the applier to freeze the state, after the entries that were already handed to
// the machine. If no snapshot can start now, wanted stays set, and tick or finishSave tries again.
func (w *worker) takeSnapshot(g *group) {
	s := &g.snaps
	s.wanted = true
	// handedOut is the last entry given to the machine, and so the index of the new snapshot.
	if !s.canStart() || g.handedOut == 0 {
		return
	}

	// The snapshot must be a file if the group may not use references, or if a waiting caller needs
	// a file. So it must if it is to replace a file that could not be sent (wantedAfter), and a
	// reference could not be sent either.
	needsFile := !g.mayRefer(&g.view.Load().members) ||
		(s.wantedAfter != 0 && s.copiesOnDemand()) ||
		slices.ContainsFunc(s.requests, func(req snapshotRequest) bool { return req.file })
	s.refresh(w.e, g)
	// The store may already have a snapshot with all applied entries, made here or sent by a peer.
	// A new one then stays wanted only if wantedAfter asks for a later index.
	if have := w.e.newestReadable(g.id, needsFile); have.Index >= g.handedOut {
		s.wanted = have.Index <= s.wantedAfter
		s.completeRequests(have, needsFile)
		return
	}
	w.beginSave(g, !needsFile)
}

// beginSave begins a snapshot of all that the machine has been given. None may be being made or
// installed.
func (w *worker) beginSave(g *group, mayRefer bool) {
	s := &g.snaps
	state, err := g.core.SnapshotAt(g.handedOut)
	if err != nil {
		w.snapshotFailed(g, err)
		return
	}
	s.saving = true
	s.wanted, s.wantedAfter = false, 0
	w.e.appliers.submit(applyJob{g: g, freeze: s.newFreezeRequest(state, mayRefer)})
}

// canStart reports whether a snapshot could be made now.
func (s *snapshots) canStart() bool {
	return s.machine != nil && !s.saving && s.installing == nil && s.backoff == 0
}

// finishSave handles the end of an attempt to make a snapshot.
func (w *worker) finishSave(g *group, req *freezeRequest, err error) {
	s := &g.snaps
	s.saving = false
	// There is nothing more to do if the replica has stopped (it has no core), or if the node's log
	// has failed permanently (halted).
	if g.core == nil || w.halted {
		return
	}
	if err != nil {
		w.snapshotFailed(g, err)
		if !req.mayRefer {
			w.referInstead(g)
		}
		return
	}

	w.e.stats.snapshotsMade.Add(1)
	s.refresh(w.e, g)
	g.learnSize(req)
	w.e.emit(SnapshotMade{Group: g.id, Snapshot: req.state, Bytes: s.bytes})
	s.compact = true
	s.completeRequests(req.state, !s.isReference)
	// A new copy is about to be read. A reference gives an older copy no more time, unless it has
	// failed to remove that copy because of a reader.
	if !s.isReference || s.copyKeptFor == 0 {
		g.keepCopy()
	}
	w.activate(g)
	if s.wanted || len(s.requests) > 0 {
		w.withCore(g, func(*raft.Core) { w.takeSnapshot(g) })
	}
}

// refresh updates newest, bytes and isReference from the store, and publishes the index in g's
// status. A reference counts even if the machine has since replaced the file that it refers to,
// because the new file has that state too.
func (s *snapshots) refresh(e *Engine, g *group) {
	if e.cfg.Snapshots == nil {
		return
	}
	file, bytes, _ := e.cfg.Snapshots.Newest(g.id)
	s.newest = file.Index
	s.bytes = bytes
	s.isReference = false
	if at, source := e.newestReference(g.id); source != nil {
		s.newest = at.Index
		s.bytes = source.Size()
		s.isReference = true
	}
	if at := uint64(s.newest); g.snapshot.Swap(at) != at {
		g.changed()
	}
}

// snapshotFailed fails the callers of MakeSnapshot, emits the event and schedules a retry.
func (w *worker) snapshotFailed(g *group, err error) {
	s := &g.snaps
	s.backoff = uint16(min(snapshotRetryElections*w.e.cfg.electionTicks(), math.MaxUint16))
	s.wanted = true
	g.releaseCopySlot()
	w.e.stats.snapshotsFailed.Add(1)
	w.e.emit(SnapshotFailed{Group: g.id, Err: err})
	s.failRequests(&wire.Error{
		Code:   wire.CodeStorage,
		Group:  g.id,
		Cause:  err,
		Detail: "no snapshot was made",
	})
}

// completeRequests answers the callers of MakeSnapshot for which snap is good enough. isFile says
// that snap is known to be a file, and not a reference.
func (s *snapshots) completeRequests(snap wire.Snapshot, isFile bool) {
	s.requests = slices.DeleteFunc(s.requests, func(req snapshotRequest) bool {
		served := snap.Index >= req.minIndex && (isFile || !req.file)
		if served {
			req.onDone(snap, nil)
		}
		return served
	})
}

// failRequests fails all callers of MakeSnapshot.
func (s *snapshots) failRequests(why *wire.Error) {
	for _, req := range s.requests {
		req.onDone(wire.Snapshot{}, why)
	}
	s.requests = nil
}

// tick advances the counters, and retries the snapshots and compactions that had to wait. It also
// cancels the transfers that the core does not wait for any more.
func (s *snapshots) tick(w *worker, g *group) {
	if s.backoff > 0 {
		s.backoff--
	}
	if int(s.missedFor) > w.e.cfg.electionTicks() {
		s.missedFor, s.wanted = 0, true
	} else if s.missedFor > 0 {
		s.missedFor++
	}
	if s.wanted {
		w.takeSnapshot(g)
	}
	w.tickCopy(g)
	w.tickCopySlot(g)
	if s.compactIn > 0 {
		s.compactIn--
		// The countdown has ended: try the compaction again.
		s.compact = s.compact || s.compactIn == 0
	}

	if s.compact {
		w.activate(g)
	}
	s.cancelUnawaited(g.core)
}

// needsNoTicks reports whether tick has nothing to do or to wait for.
func (s *snapshots) needsNoTicks() bool {
	hasWork := s.saving || s.wanted || s.missedFor != 0 || s.compact
	waits := s.backoff != 0 || s.compactIn != 0 || s.copyKeptFor != 0 || s.copySlotFor != 0 || len(s.sends) != 0
	return !hasWork && !waits
}

// drop fails the waiting callers, the transfers and the install of a replica that stops.
func (s *snapshots) drop(why *wire.Error) {
	s.failRequests(why)
	for _, send := range s.sends {
		send.cancel(why)
	}
	if t := s.installing; t != nil {
		s.installing = nil
		t.onDone(why)
	}
}

// MakeSnapshot returns a local snapshot of group id that includes everything applied here so far,
// and makes one if necessary. Errors are *wire.Error: CodeStorage if it could not be written,
// CodeBadRequest if the machine is no Snapshotter.
func (e *Engine) MakeSnapshot(ctx context.Context, id wire.GroupID) (wire.Snapshot, error) {
	return e.awaitSnapshot(ctx, id, snapshotRequest{minIndex: allApplied, file: true})
}

// MakeAnySnapshot is MakeSnapshot for a caller that needs no file: the snapshot may be a reference
// (Config.MayRefer), provided that it can be read.
func (e *Engine) MakeAnySnapshot(ctx context.Context, id wire.GroupID) (wire.Snapshot, error) {
	return e.MakeSnapshotReaching(ctx, id, allApplied)
}

// MakeSnapshotReaching is MakeAnySnapshot for a caller that is content with any snapshot that
// includes the entry at minIndex. That spares a busy group a new copy for each caller. If the
// replica has not applied that entry, the snapshot has all that it has applied.
func (e *Engine) MakeSnapshotReaching(
	ctx context.Context,
	id wire.GroupID,
	minIndex wire.Index,
) (wire.Snapshot, error) {
	return e.awaitSnapshot(ctx, id, snapshotRequest{minIndex: max(minIndex, 1)})
}

// allApplied is the minIndex of a request for everything that is applied when the request arrives.
const allApplied wire.Index = math.MaxUint64

// awaitSnapshot requests a snapshot and waits for it.
func (e *Engine) awaitSnapshot(ctx context.Context, id wire.GroupID, req snapshotRequest) (wire.Snapshot, error) {
	type answer struct {
		s   wire.Snapshot
		err error
	}
	made := make(chan answer, 1)
	req.onDone = func(s wire.Snapshot, err error) { made <- answer{s: s, err: err} }
	e.submitSnapshotRequest(id, req)
	select {
	case a := <-made:
		return a.s, a.err
	case <-ctx.Done():
		return wire.Snapshot{}, &wire.Error{
			Code:  wire.CodeTimeout,
			Group: id,
			Cause: context.Cause(ctx),
		}
	}
}

// makeSnapshot is MakeSnapshot or MakeAnySnapshot with a callback, which must not block.
func (e *Engine) makeSnapshot(id wire.GroupID, file bool, onDone func(wire.Snapshot, error)) {
	e.submitSnapshotRequest(id, snapshotRequest{minIndex: allApplied, file: file, onDone: onDone})
}

// submitSnapshotRequest passes req to the worker of group id.
func (e *Engine) submitSnapshotRequest(id wire.GroupID, req snapshotRequest) {
	g, err := e.group(id)
	if err != nil {
		req.onDone(wire.Snapshot{}, err)
		return
	}
	if !g.w.inbox.enqueueTask(func(w *worker) { w.requestSnapshot(g, req) }) {
		req.onDone(wire.Snapshot{}, g.stoppedError())
	}
}

// requestSnapshot answers req immediately if a stored snapshot is recent enough, and otherwise
// lists it and starts one.
func (w *worker) requestSnapshot(g *group, req snapshotRequest) {
	s, onDone := &g.snaps, req.onDone
	switch {
	case w.halted:
		onDone(wire.Snapshot{}, g.haltedError())
	case g.core == nil:
		// The replica has stopped, and g.fault says why.
		onDone(wire.Snapshot{}, g.fault.Load())
	case s.machine == nil:
		onDone(wire.Snapshot{}, g.errorf(wire.CodeBadRequest, "its state machine makes no snapshots"))
	case g.handedOut == 0:
		onDone(wire.Snapshot{}, &wire.Error{
			Code:  wire.CodeNoLeader,
			Group: g.id,
			Cause: fmt.Errorf("nothing is applied yet"),
		})
	default:
		req.file = req.file || s.copiesOnDemand()
		req.minIndex = min(req.minIndex, g.handedOut)
		if have := w.e.newestReadable(g.id, req.file); have.Index >= req.minIndex {
			g.keepCopy()
			onDone(have, nil)
			return
		}
		if len(s.requests) >= maxSnapshotRequests {
			onDone(wire.Snapshot{}, g.errorf(wire.CodeOverloaded, "%d callers are waiting for a snapshot: try later",
				len(s.requests)))
			return
		}
		s.requests = append(s.requests, req)
		// A snapshot that is being made may serve req. If it does not, finishSave begins another.
		if !s.saving {
			w.withCore(g, func(*raft.Core) { w.takeSnapshot(g) })
		}
	}
}

// maintainSnapshots is the phase of a turn that starts snapshot transfers and compacts logs.
func (w *worker) maintainSnapshots() {
	for _, g := range w.active {
		if g.core == nil {
			continue
		}
		if len(g.snaps.needs) > 0 {
			w.withCore(g, func(*raft.Core) { w.startTransfers(g) })
		}
		if g.snaps.compact && g.core != nil {
			g.snaps.compact = false
			const lowSpace = false
			w.withCore(g, func(core *raft.Core) { w.compact(g, core, lowSpace) })
		}
	}
}
