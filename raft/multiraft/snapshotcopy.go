package multiraft

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// An embedder's machine on disk offers no Source from which to read a frozen state. If it tells the
// size of its state (sizedMachine), its snapshots are references all the same, but ones that have
// lapsed from the start. They let the log be compacted, and nothing else. Whoever wants to read the
// state, such as a transfer or an export, has a snapshot file written for that purpose: a copy.
//
// A copy is kept for keptCopyElections after it was last asked for, so that its reader can open it
// and a broken transfer can resume. Then a new reference takes its place, also in an idle group.

// keptCopyElections is for how many election timeouts a copy is kept after it has served.
const keptCopyElections = 30

// sizedMachine is a machine on disk that wants to be copied only on demand. See
// GroupConfig.Referable.
type sizedMachine interface {
	StateSize() int64
}

// copiesOnDemand reports whether the group's references cannot be read.
func (s *snapshots) copiesOnDemand() bool {
	_, sized := s.machine.(sizedMachine)
	return s.referable && sized
}

// unreadableState is the Source of a sizedMachine's references.
type unreadableState struct {
	size int64
	// replacesFiles says that nobody needs the group's copies any more.
	replacesFiles bool
}

func (u *unreadableState) Size() int64         { return u.size }
func (u *unreadableState) Lapsed() bool        { return true }
func (u *unreadableState) ReplacesFiles() bool { return u.replacesFiles }

func (u *unreadableState) Hold() (func(), error) { return nil, snapshotstream.ErrNotHeld }

func (u *unreadableState) AppendPiece(_, _ []byte) (segment, next []byte, err error) {
	return nil, nil, snapshotstream.ErrNotHeld
}

// newFreezeRequest returns the request to make the snapshot that state describes.
func (s *snapshots) newFreezeRequest(state wire.Snapshot, mayRefer bool) *freezeRequest {
	req := &freezeRequest{state: state, mayRefer: mayRefer}
	if mayRefer && s.copiesOnDemand() {
		req.unreadable = &unreadableState{replacesFiles: s.copyKeptFor == 0 && len(s.sends) == 0}
		if s.understated {
			req.unreadable.size = s.bytes
		}
	}
	return req
}

// measure asks g's machine for its size, and raises u's size to that. It runs in the applier, and
// fails if the machine panics.
func (e *Engine) measure(g *group, u *unreadableState) error {
	err := e.callIsolated(g.id, "StateSize", func(*machineCall) error {
		u.size = max(u.size, g.snaps.machine.(sizedMachine).StateSize())
		return nil
	})
	if err != nil {
		return fmt.Errorf("measure group %d: %w", g.id, err)
	}
	return nil
}

// learnSize is called when req's snapshot has been made. If the machine has called its state small
// and the copy is large, the state counts as that large until the next copy. Otherwise every
// snapshot would write a large copy, only for it to be removed.
func (g *group) learnSize(req *freezeRequest) {
	s := &g.snaps
	calledSmall := req.unreadable != nil || s.understated
	if !s.isReference && calledSmall {
		s.understated = !g.e.isSmallState(s.bytes)
	}
}

// referInstead makes a reference after a copy has failed, without waiting for the backoff. A
// follower that needs a copy demands it again and again, so every later attempt would be a copy
// too. If none fits on the disk, the log would then grow until the disk is full.
func (w *worker) referInstead(g *group) {
	s := &g.snaps
	if !s.copiesOnDemand() || s.installing != nil || s.newest >= g.handedOut {
		return
	}
	if g.mayRefer(&g.view.Load().members) {
		const mayRefer = true
		w.withCore(g, func(*raft.Core) { w.beginSave(g, mayRefer) })
	}
}

// demandCopy makes the next snapshot a copy that satisfies need, if a reference would not.
func (s *snapshots) demandCopy(need raft.SnapshotNeed) {
	demanded := slices.ContainsFunc(s.requests, func(req snapshotRequest) bool { return req.file })
	if s.copiesOnDemand() && !demanded {
		// Nobody waits for the answer, because the need is postponed or repeated.
		ignore := func(wire.Snapshot, error) {}
		s.requests = append(s.requests, snapshotRequest{minIndex: need.Index, file: true, onDone: ignore})
	}
}

// hasSpareCopy reports whether g has a copy that a reference should replace in time. A small state
// keeps its copy.
func (g *group) hasSpareCopy() bool {
	if !g.snaps.copiesOnDemand() {
		return false
	}
	_, size, has := g.e.cfg.Snapshots.Newest(g.id)
	return has && (g.snaps.isReference || !g.e.isSmallState(size))
}

// keepCopy starts anew the time for which g's spare copy is kept, if there is one.
func (g *group) keepCopy() {
	if g.hasSpareCopy() {
		g.snaps.copyKeptFor = keptCopyElections
	}
}

// tickCopy counts that time down, and at its end makes a reference that replaces the copy.
func (w *worker) tickCopy(g *group) {
	s := &g.snaps
	if s.copyKeptFor == 0 || w.e.ticks.Load()%int64(w.e.cfg.electionTicks()) != 0 {
		return
	}
	if len(s.sends) > 0 {
		s.copyKeptFor = keptCopyElections
		return
	}

	s.copyKeptFor--
	if s.copyKeptFor > 0 || !g.hasSpareCopy() || !g.mayRefer(&g.view.Load().members) {
		return
	}
	if !s.canStart() || s.wanted || len(s.requests) > 0 || !g.hasInstalledCopy() {
		s.copyKeptFor = 1 // try again after an election timeout
		return
	}
	const mayRefer = true
	w.beginSave(g, mayRefer)
}

// hasInstalledCopy reports whether the machine and the durable log have both reached g's newest
// copy. Until then, a start after a crash needs a copy that came from a peer to finish the install.
func (g *group) hasInstalledCopy() bool {
	file, _, _ := g.e.cfg.Snapshots.Newest(g.id)
	if file.Index > g.handedOut {
		return false
	}
	if first, _ := g.e.cfg.Log.Bounds(g.id); first > file.Index {
		return true
	}
	term, err := g.e.cfg.Log.Term(g.id, file.Index)
	return err == nil && term == file.Term
}

// hasForgottenSize reports whether g has started without the reference that it had before. Only a
// new one tells the size of the state, on which the length of the log and the balancing depend.
func (g *group) hasForgottenSize() bool {
	if !g.snaps.copiesOnDemand() {
		return false
	}
	first, _ := g.e.cfg.Log.Bounds(g.id)
	return g.snaps.newest+1 < first
}
