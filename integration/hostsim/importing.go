package hostsim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/steward"
	"flotilla/kv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// importCall imitates one call of Admin.ImportGroup in the simulation. Such a call makes a new
// group from an export, which is the state of a group of another cluster. The export is first
// staged, which means written to the disk of the simulated node h. Then come these steps, with
// random delays between them:
//
//  1. reserve has group 0 reserve a group id (BeginImport).
//  2. assignSnapshot makes the staged export a snapshot of that group.
//  3. createLog and startReplica make the group's only replica.
//  4. awaitLeadership waits until the replica leads and can commit.
//  5. announce tells group 0 that the group exists (EndImport).
//
// The simulation has no goroutines, so each step schedules the next as a callback. h.stepper is the
// node's Raft engine, with an API of callbacks.
//
// A token identifies the import in group 0. The node's steward knows the tokens of the calls that
// are running (h.steward.imports), and cancels any other import that group 0 lists for this node.
// So if the node crashes, the steward of its next process cancels the import.
//
// s.plan has the parameters of the run. s.checks.imports is a checker that is told of each outcome,
// and failIf fails the run if a checker returns an error. The second argument of chance is a
// probability in thousandths.
type importCall struct {
	s           *Sim
	h           *host
	incarnation int
	token       uint64 // its position in Sim.imports, from 1
	export      *export
	staged      *snapshotstream.Staged
	// answered must be called when the import returns to its caller. A checker requires exactly one
	// answer to each request.
	answered func()
	id       wire.GroupID // the group's id, or 0 until this process knows it
	// snapshot is where the new group's log begins.
	snapshot wire.Snapshot
	// returned is set once the call has returned, whether with a result or because its caller gave
	// up.
	returned bool
	// announced is set once EndImport was proposed. It may be applied even after a restart.
	announced bool
	// firstLogIndex is the first index of the replica's log when EndImport was proposed, or 0.
	firstLogIndex wire.Index
	// reservedID is the id that group 0 has really reserved, or 0. Unlike id, it is set even if the
	// answer has not reached the process.
	reservedID wire.GroupID
}

// importGroup begins an import at a random node, unless the run has already had the s.plan.Imported
// imports that it may have.
func (s *Sim) importGroup() {
	h := s.randomReadyMember()
	if h == nil || len(s.imports) == s.plan.Imported {
		return
	}

	exported := s.newExport()
	members := wire.Membership{Voters: []wire.NodeID{h.id}}
	staged, err := h.snapDisk.Stage(context.Background(), bytes.NewReader(exported.bytes), members)
	// Staging must fail if the export is damaged, and may fail if the disk is full.
	refusedAsDamaged := exported.damaged && errors.Is(err, snapshotstream.ErrCorrupt)
	refusedForSpace := h.disk.full && errors.Is(err, wire.ErrNoSpace)
	switch {
	case h.snapDisk.PowerIsCut():
		s.endIfPowerCut(h)
		return
	case refusedAsDamaged || refusedForSpace:
		s.stats.Damaged++
		s.traceAndHash("node %d does not import: %v", h.id, err)
		return
	case err != nil || exported.damaged:
		// Staging has failed for no reason, or has accepted a damaged export.
		s.failIf("imports", fmt.Errorf("node %d stages an export that is damaged: %t, disk full: %t, with %w",
			h.id, exported.damaged, h.disk.full, err))
		return
	}

	im := &importCall{
		s:           s,
		h:           h,
		incarnation: h.incarnation,
		token:       uint64(len(s.imports) + 1),
		export:      exported,
		staged:      staged,
	}
	im.answered = s.expectAnswer(h, "an import")
	h.steward.imports[im.token] = true
	s.imports = append(s.imports, im)
	s.traceAndHash("node %d is given an export of %d bytes, import %d", h.id, len(exported.bytes), im.token)
	timeout := time.Minute
	if chance(s.rng, 300) {
		timeout = between(s.rng, 0, s.plan.TimeoutMax)
	}
	im.after(timeout, func() { im.answer(errDeadline) })
	im.next(im.reserve)
}

// after schedules do, which is skipped once the process or the import has ended.
func (im *importCall) after(d time.Duration, do func()) {
	im.h.afterInEngine(d, func() {
		if !im.returned {
			do()
		}
	})
}

// next schedules a step after a random delay. Sometimes the caller gives up instead, as if its
// deadline had passed.
func (im *importCall) next(step func()) {
	s := im.s
	if chance(s.rng, s.rate(s.plan.Leave)) {
		step = func() { im.answer(errDeadline) }
	}
	im.after(between(s.rng, 0, s.plan.StepMax), step)
}

// retry runs the asynchronous step do, which reports its error to the callback that it is given. If
// steward.ImportRetries says that the error is temporary and the node is not stopping, retry runs
// do again after a pause. Finally it calls then(result), unless the import has
// ended meanwhile.
func (im *importCall) retry(do func(then func(error)), then func(error)) {
	do(func(err error) {
		switch {
		case im.returned:
		case !steward.ImportRetries(err) || im.h.stopping:
			then(err)
		default:
			im.after(steward.ImportPause, func() { im.retry(do, then) })
		}
	})
}

// proposeUntilDone proposes the change c to group 0, and retries after temporary errors.
func (im *importCall) proposeUntilDone(c catalog.Change, then func(catalog.Result, error)) {
	var result catalog.Result
	im.retry(func(then func(error)) {
		im.s.propose(im.h, c, func(r catalog.Result, err error) {
			result = r
			then(err)
		})
	}, func(err error) { then(result, err) })
}

// answer ends the call with the result err. It tells the checker whether the group must exist
// (Acknowledged) or must never exist (Refused). It then lets the node's steward run, which cancels
// the import in group 0 if it is unfinished.
func (im *importCall) answer(err error) {
	s, h := im.s, im.h
	im.returned = true
	im.answered()
	s.traceAndHash("node %d answers import %d with group %d: %v", h.id, im.token, im.id, err)
	switch {
	case err == nil:
		s.failIf("imports", s.checks.imports.Acknowledged(im.id))
	default:
		s.stats.ImportsFailed++
		if !im.announced && im.reservedID != 0 { // once announced, the import may yet succeed
			s.failIf("imports", s.checks.imports.Refused(im.reservedID))
		}
	}

	_ = im.staged.Discard() // the next start removes any leftovers
	delete(h.steward.imports, im.token)
	s.endIfPowerCut(h)
	s.later(h, func() { s.pollNow(h) })
}

// reserve asks group 0 for the id of the new group.
func (im *importCall) reserve() {
	im.proposeUntilDone(catalog.BeginImport{Node: im.h.id, Token: im.token}, func(r catalog.Result, err error) {
		im.id, err = steward.ImportReserved(r, err)
		if err != nil {
			im.answer(err)
			return
		}
		// A run can plant a bug on purpose, to test the checkers. This one announces the group
		// without making its replica.
		if im.s.plan.sabotage == earlyImport {
			im.next(im.announce)
			return
		}
		im.next(im.assignSnapshot)
	})
}

// assignSnapshot turns the staged export into the first snapshot of the new group.
func (im *importCall) assignSnapshot() {
	s, h := im.s, im.h
	var err error
	im.snapshot, err = im.staged.Adopt(im.id)
	if err != nil {
		if !h.snapDisk.PowerIsCut() {
			im.answer(err)
		}
		return // after a power cut, the call dies with the process
	}
	s.traceAndHash("node %d has named the state of group %d", h.id, im.id)
	s.failIf("imports", s.checks.imports.CheckMembers(h.id, im.id, &im.snapshot.Membership))
	im.next(im.createLog)
}

// createLog creates the group's log, which begins after the snapshot. It starts no replica yet.
func (im *importCall) createLog() {
	lay := func(done func(error)) { im.h.stepper.LayGroup(im.id, im.snapshot, done) }
	im.s.callEngine(im.h, "lay a log", lay, im.onSuccess(im.startReplica))
}

// startReplica starts the replica. A replica that starts with an error in its status fails the
// import.
func (im *importCall) startReplica() {
	s, h := im.s, im.h
	create := func(done func(error)) { s.createGroup(h, im.id, im.snapshot.Membership, done) }
	s.callEngine(h, "create an imported group", create, func(err error) {
		made := h.status(im.id)
		if err == nil {
			err = made.Err
		}
		im.onSuccess(im.awaitLeadership)(err)
	})
}

// onSuccess returns a callback that schedules step on success and ends the import on failure.
func (im *importCall) onSuccess(step func()) func(error) {
	return func(err error) {
		switch {
		case im.returned:
		case err != nil:
			im.answer(err)
		default:
			im.next(step)
		}
	}
}

// awaitLeadership waits until a barrier succeeds in the new group, which shows that the replica
// leads it.
func (im *importCall) awaitLeadership() {
	s, h := im.s, im.h
	if chance(s.rng, 500) {
		im.proposeEarly()
	}
	barrier := func(done func(error)) *multiraft.Call { return h.stepper.Barrier(im.id, done) }
	attempt := func(then func(error)) { s.requestThen(h, "barrier", barrier, then) }
	im.retry(attempt, im.onSuccess(im.announce))
}

// proposeEarly proposes a command to the new group before the import has finished. The checker
// fails the run if the command is acknowledged while group 0 does not yet count the import as
// a group.
func (im *importCall) proposeEarly() {
	s, h, g := im.s, im.h, im.id
	command := kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen})
	s.adminRequest(h, "early command", func(done func(error)) *multiraft.Call {
		return s.proposeChecked(h, g, command, func(_ multiraft.Result, err error) {
			if err == nil {
				s.failIf("imports", s.checks.imports.Acknowledged(g))
			}
			done(err)
		})
	})
}

// announce tells group 0 that the group exists, and ends the call with the answer.
func (im *importCall) announce() {
	s, h := im.s, im.h
	// The simulation may be in the middle of destroying a node on purpose (s.loss). It does so only
	// if all groups can survive, and a new group might not. So give up in two cases:
	//   - h is the node that is destroyed, and it holds the new group's only replica.
	//   - A node is being removed by force. It might first become one of the new group's two
	//     voters, and the group would lose its majority with it.
	if s.loss.victim == h || s.loss.forced {
		im.answer(errDeadline)
		return
	}
	im.announced = true
	im.firstLogIndex, _ = h.disk.Bounds(im.id)
	im.proposeUntilDone(catalog.EndImport{ID: im.id, Token: im.token, Made: true}, func(r catalog.Result, err error) {
		im.answer(steward.ImportEnded(&h.catalog, im.id, r, err))
	})
}
