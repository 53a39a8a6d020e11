package main

import (
	etcd "go.etcd.io/raft/v3"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This program compares our Raft core with etcd's, which is called the reference. Each simulated
// node is a pair of two halves, or sides: ours and theirs. Both get the same inputs, and their
// outputs are compared after each step. simulation.act runs one such step. p.before and p.now are
// our half's state before and after the present step.
//
// This file has the actions that take snapshots, compact logs, and report what became of a snapshot
// that was sent.

// snapshot makes both halves of p store the same snapshot. It does so only if both have applied the
// log up to the same index, and that index is beyond the last snapshot.
func (w *simulation) snapshot(p *pair) {
	// If one half is ahead, let the other catch up by completing the pending writes.
	w.equalizeApplied(p)
	if !p.alive || p.ours.applied != p.theirs.applied || p.ours.applied <= p.ours.snap.Index {
		return
	}
	s, err := p.ours.core.SnapshotAt(p.ours.applied)
	if err != nil {
		w.failf(p, "snapshot at %d, which is applied: %v", p.ours.applied, err)
		return
	}
	p.ours.snap, p.theirs.snap = s, s
	w.tracef("%5d %d stores snapshot %d\n", w.steps, p.id, s.Index)
}

// compact discards part of p's log below its snapshot, and three times in four takes a new snapshot
// first. Our core decides how much is really discarded, and the reference's storage is then
// compacted to the same index.
func (w *simulation) compact(p *pair) {
	// Make all pending writes of p durable.
	w.sync(p, allWrites)
	if !p.alive || w.failure != nil {
		return
	}
	if w.rng.IntN(4) > 0 {
		w.snapshot(p)
	}
	to := p.ours.snap.Index
	if to == 0 {
		return
	}
	// Half of the time, keep a few entries below the snapshot.
	if n := w.rng.IntN(8); w.rng.IntN(2) == 0 && wire.Index(n) < to {
		to -= wire.Index(n)
	}
	w.describe("compact %d to %d", p.id, to)
	// Entries up to the second argument of Compact are always discarded. A leader may keep the last
	// one, to, for a follower that lacks it.
	w.act(p, &stimulus{kind: doCompact}, func() { p.ours.core.Compact(to, to-1) })
}

// lag makes p need a snapshot. The leader gets some proposals. Then quiesce delivers up to 40
// messages, but drops those to p. Last, the leader compacts the entries that p lacks.
func (w *simulation) lag(p *pair) {
	leader := w.leader()
	if leader == nil || leader == p {
		return
	}
	for range 1 + w.rng.IntN(5) {
		w.propose(leader)
	}
	w.quiesce(40, p.id)
	w.compact(leader)
}

// reportSnapshotLost is called for a lost message m. If m is a snapshot, it tells both halves of
// the sender that the snapshot will not arrive.
func (w *simulation) reportSnapshotLost(m *message) {
	if m.typ != wire.MsgSnapshot {
		return
	}
	for side := range sideNames {
		w.reportSnapshotFailed(w.nodes[m.from], side, m)
	}
}

// reportSnapshotFailed tells one half of p that the snapshot m, which it has sent, will not arrive.
// It does nothing unless p still leads in the term of m. The report makes the half send nothing
// immediately, so there is no output to compare.
func (w *simulation) reportSnapshotFailed(p *pair, side int, m *message) {
	if !p.alive || p.now.role != raft.Leader || p.now.term != m.term {
		return
	}
	if side == sideOurs {
		p.ours.core.ReportSnapshot(m.to, m.term, raft.SnapshotFailed)
	} else {
		p.theirs.node.ReportSnapshot(uint64(m.to), etcd.SnapshotFailure)
	}
}

// reportSnapshotSent tells the leader that the receiver of a snapshot has the data.
func (w *simulation) reportSnapshotSent(m *message) {
	p := w.nodes[m.from]
	if !p.alive || p.now.role != raft.Leader || p.now.term != m.term {
		return
	}
	p.ours.core.ReportSnapshot(m.to, m.term, raft.SnapshotSent)
	p.theirs.node.ReportSnapshot(uint64(m.to), etcd.SnapshotFinish)
}

// isValidSnapshot reports whether m, a snapshot that p sends, is correct:
//   - p leads in the term of m, or has led until this step removed it from the voters.
//   - p has applied the snapshot's last entry, and has it in its log with the same term.
//   - The snapshot is the one that p has stored, with the same membership.
func (w *simulation) isValidSnapshot(p *pair, m *message) bool {
	isLeader := leads(&p.now) || (leads(&p.before) && !p.now.voting().has(p.id))
	isApplied := m.index <= p.now.applied && termAt(p.ours.log, m.index) == m.logTerm
	isStored := m.snap.Index == p.ours.snap.Index && m.snap.Membership.Equal(&p.ours.snap.Membership)
	return isLeader && m.term == p.now.term && isApplied && isStored
}
