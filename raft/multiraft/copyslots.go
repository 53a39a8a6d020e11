package multiraft

import (
	"slices"

	"flotilla/raft"
)

// A peer that has lost its disk needs a snapshot of every group. If each group whose machine is
// copied on demand (snapshotcopy.go) wrote its copy at once, the copies would wait for their
// transfers, and double the leader's use of the disk. So a group needs a copy slot to write a copy
// for a follower, and keeps it until the transfer begins. There are as many copy slots as send
// slots, so only the next transfers have their copies ready.
//
// A copy does not take a send slot, because a slow machine would then hold up the transfers of
// keyspaces and of group 0.
//
// Invariants:
//
//   - A group holds one of Engine.copySlots exactly while snapshots.copySlotFor is not 0.
//   - It gives the slot back when a transfer begins, a snapshot fails or the replica stops, and
//     when its core has stopped asking for a snapshot.

// copySlotElections is for how many election timeouts a group keeps its copy slot after its core
// last asked for a snapshot. A core asks once per election timeout.
const copySlotElections = 3

// takeCopySlot reports whether g may have a copy written for need. If no slot is free, the need is
// queued, and copyGranted goes on.
func (g *group) takeCopySlot(need raft.SnapshotNeed) bool {
	s := &g.snaps
	if s.copySlotFor == 0 {
		// During a backoff, the slot would lie idle.
		if s.backoff > 0 || !g.e.copySlots.take(g, need, g.isLearner(need.Node)) {
			return false
		}
	}
	s.copySlotFor = copySlotElections
	return true
}

// grantCopySlot has g's worker use a copy slot for which need has waited.
func grantCopySlot(g *group, need raft.SnapshotNeed) {
	g.w.inbox.enqueueTask(func(w *worker) { w.copyGranted(g, need) })
}

// copyGranted takes up a need that has waited for its copy slot. It passes the slot on if the need
// has ended meanwhile, or if the group has a slot or a copy already, as for another follower.
func (w *worker) copyGranted(g *group, need raft.SnapshotNeed) {
	const fileOnly = true
	s := &g.snaps
	hasCopy := satisfies(w.e.newestReadable(g.id, fileOnly), need)
	if !w.isAwaited(g, need) || hasCopy || s.copySlotFor != 0 || s.backoff > 0 {
		w.e.copySlots.release()
		return
	}
	s.copySlotFor = copySlotElections
	// The need goes first, so that a newer one for the same follower takes its place.
	s.needs = slices.Insert(s.needs, 0, need)
	w.activate(g)
}

// keepCopySlot starts anew the time for which g keeps its copy slot, if it has one.
func (g *group) keepCopySlot() {
	if g.snaps.copySlotFor != 0 {
		g.snaps.copySlotFor = copySlotElections
	}
}

// tickCopySlot counts that time down, and at its end gives the slot back.
func (w *worker) tickCopySlot(g *group) {
	s := &g.snaps
	if s.copySlotFor == 0 || w.e.ticks.Load()%int64(w.e.cfg.electionTicks()) != 0 {
		return
	}
	s.copySlotFor--
	if s.copySlotFor == 0 {
		w.e.copySlots.release()
	}
}

// releaseCopySlot gives g's copy slot back, if it has one.
func (g *group) releaseCopySlot() {
	if g.snaps.copySlotFor != 0 {
		g.snaps.copySlotFor = 0
		g.e.copySlots.release()
	}
}
